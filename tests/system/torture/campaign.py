"""The driver of all torture modes: runs one cluster after another, and prints the verdicts."""

from __future__ import annotations

import shutil
import time
from collections import Counter
from collections.abc import Callable, Generator
from contextlib import closing
from itertools import count
from pathlib import Path

from sadik.cli.sim.campaign import count_lines
from sadik.sim.campaign.verdict import Verdict


def run_clusters(
    run: Callable[[int, Path], Generator[Verdict]], data_root: Path, minutes: float, *, keep: bool = False
) -> bool:
    """Run clusters until the time is over. Returns whether all verdicts were clean.

    Args:
        run: Takes a cluster's number and directory, and yields the verdict of each of its rounds.
        keep: Whether to keep all directories, rather than only those of failures.
    """
    start_s, rounds, violations = time.monotonic(), 0, 0
    counts: Counter[str] = Counter()
    try:
        for number in count():
            directory = data_root / f"cluster-{number}"
            with closing(run(number, directory)) as verdicts:
                for verdict in verdicts:
                    verdict.counts.update(f"counted {law}" for law, _ in verdict.counted)
                    elapsed_s = time.monotonic() - start_s
                    print(f"round {verdict.seed}: {len(verdict.violations)} violations; {elapsed_s:.0f} s")
                    findings = [f"{law}: {text}" for law, text in verdict.violations[:10]]
                    for line in count_lines(verdict.counts) + findings:
                        print(f"  {line}", flush=True)
                    rounds, violations = rounds + 1, violations + len(verdict.violations)
                    counts += verdict.counts
                    if (is_over := elapsed_s >= 60 * minutes) or not verdict.clean:
                        break
            if verdict.clean and not keep:
                shutil.rmtree(directory)
            if is_over:
                break
    finally:
        kept = [f"kept: {path}" for path in sorted(data_root.glob("cluster-*"))]
        print(f"{rounds} rounds: {violations} violations", *count_lines(counts), *kept, sep="\n")
    return not violations
