"""``python -m tests.system.torture``: see the package."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Generator
from functools import partial
from pathlib import Path

import click

from sadik.sim.campaign.plan import SPARES
from sadik.sim.campaign.verdict import Verdict
from tests.system.torture.campaign import run_clusters
from tests.system.torture.exact_rounds import ExactRound
from tests.system.torture.network import ISOLATED, Network, isolation
from tests.system.torture.rounds import Round
from tests.system.torture.trials import draw_plans, run_real


@click.command()
@click.option("--minutes", type=click.FloatRange(0.1), default=60.0, show_default=True)
@click.option("--seed", type=int, default=1, show_default=True, help="Of faults and requests.")
@click.option("--nodes", type=click.IntRange(3, 9), default=3, show_default=True)
@click.option("--round-s", type=click.FloatRange(5), default=60.0, show_default=True, help="Of faults.")
@click.option(
    "--data",
    type=click.Path(path_type=Path),
    help="Where data directories go, those of a failure to stay.  [default: a temporary one]",
)
@click.option("--keep", is_flag=True, help="Keep all data directories and histories.")
@click.option("--exact", is_flag=True, help="Use an exact bucket, step clocks, and check linearizability.")
@click.option(
    "--laws", is_flag=True, help="Run the workloads and acts of the campaign, with default settings."
)
@click.option("--acts", type=click.IntRange(1), default=12, show_default=True, help="Of a trial with --laws.")
def torture(
    minutes: float,
    seed: int,
    nodes: int,
    round_s: float,
    data: Path | None,
    keep: bool,
    exact: bool,
    laws: bool,
    acts: int,
) -> None:
    """Real nodes under kill -9, SIGSTOP, splits and damaged disks; exit code 1 if a promise was broken."""
    if ISOLATED not in os.environ:
        unshare_command = isolation()
        if unshare_command is not None:
            os.environ[ISOLATED] = "1"
            command = [*unshare_command, sys.executable, "-m", "tests.system.torture", *sys.argv[1:]]
            os.execvp(command[0], command)
        click.echo("no namespaces on this machine: nothing will be split")
    data_root = data or Path(tempfile.mkdtemp(prefix="torture-"))
    network, plans = Network(nodes + SPARES), draw_plans(seed, nodes, acts)

    def trial(number: int, directory: Path) -> Generator[Verdict]:
        yield run_real(next(plans), directory, network)

    kind = ExactRound if exact else Round
    rounds = partial(kind.run_cluster, network=network, seed=seed, nodes=nodes, round_s=round_s)
    clean = run_clusters(trial if laws else rounds, data_root, minutes, keep=keep)
    if clean and data is None and not keep:
        shutil.rmtree(data_root)
    sys.exit(0 if clean else 1)


if __name__ == "__main__":
    torture()
