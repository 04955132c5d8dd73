"""Measures RESULTS.md, and writes its tables and its plots.

    python -m benchmarks.results [SECTION...] [--rounds 3] [--seconds 1] [--trial DIRECTORY]

Each section is written as soon as it is measured. A section that fails keeps its old tables, and the others
go on. The machine should do nothing else meanwhile.
"""

from __future__ import annotations

import argparse
import shutil
import time
import traceback
from pathlib import Path

from benchmarks.results import machine, page
from benchmarks.results.effort import Effort
from benchmarks.results.sections import SECTIONS

TRIAL = Effort(rounds=1, seconds=0.05, keys=500, checks_drift=False)
PROGRAMS = {"ycsb": ("go", "etcd"), "http": ("wrk",), "memory-and-disk": ("redis-benchmark",)}
"""The programs that a section needs besides redis-server."""


def main() -> None:
    parser = argparse.ArgumentParser("python -m benchmarks.results", description="Measure RESULTS.md anew")
    parser.add_argument("sections", nargs="*", metavar="SECTION", help=f"default: {' '.join(SECTIONS)}")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each load; their median counts")
    parser.add_argument("--seconds", type=float, default=1.0, help="the time of one run")
    parser.add_argument("--trial", type=Path, metavar="DIRECTORY", help="use tiny loads, and write there")
    options = parser.parse_args()
    if unknown := [name for name in options.sections if name not in SECTIONS]:
        parser.error(f"there is no section {unknown[0]}; choose from {', '.join(SECTIONS)}")
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be above 0")
    needed = [program for name in options.sections or SECTIONS for program in PROGRAMS.get(name, ())]
    if missing := [program for program in ("redis-server", *needed) if not shutil.which(program)]:
        parser.error(f"these programs must be on the PATH: {', '.join(missing)}")

    path, effort = machine.ROOT / "benchmarks" / "RESULTS.md", Effort(options.rounds, options.seconds)
    if options.trial:
        options.trial.mkdir(parents=True, exist_ok=True)
        path, effort = Path(shutil.copy(path, options.trial)), TRIAL
    facts = machine.facts() | {"runs of a load": f"{effort.rounds} of {effort.seconds:g} s"}
    print(page.table(["", ""], facts.items()), flush=True)
    failed = []
    for name in options.sections or SECTIONS:
        began_s = time.monotonic()
        try:
            section = SECTIONS[name](effort)
        except (Exception, SystemExit):  # noqa: BLE001
            traceback.print_exc()
            failed.append(name)
            continue
        print(f"\n{name} took {time.monotonic() - began_s:.0f} s\n\n{section.text}", flush=True)
        page.write(path, name, section, facts)
    if failed:
        raise SystemExit(f"these sections failed, and were not written: {' '.join(failed)}")


if __name__ == "__main__":
    main()
