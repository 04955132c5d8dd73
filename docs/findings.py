"""Runs the studies of ``findings.md``, and draws its plots; ``make findings`` does so."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from sadik.study import Options, Plot, Table, exact, staleness, vnodes
from sadik.study.catalogue import find_study
from sadik.study.drawing import figure_of

IMAGES = Path(__file__).parent / "images"


@dataclass(frozen=True)
class Finding:
    """A study with the words of its ``--vary``, and its plots by the names of their files."""

    study: str
    vary: tuple[str, ...]
    plots: Mapping[str, Plot]

    @property
    def command(self) -> str:
        return " --vary ".join([f"sadik study {self.study}", *self.vary])

    def run(self, options: Options) -> Table:
        return find_study(self.study).run(replace(options, vary=self.vary))

    def draw(self, table: Table, directory: Path) -> None:
        for name, plot in self.plots.items():
            (directory / name).write_bytes(figure_of(plot, table, None, 1, "svg"))


def _by_round_trip(y: str, label: str, log: str) -> Plot:
    x_label = "round trip between sites (ms)"
    return Plot(label, "far_ms", y, by=("r", "w"), log=log, x_label=x_label, y_label=label)


_VNODES = {plot.y: plot for plot in vnodes.PLOTS}

VNODES = Finding(
    "vnodes",
    ("nodes=12",),
    {
        "vnodes-balance.svg": _VNODES["fullest"],
        "vnodes-loss.svg": _VNODES["loss_chance"],
        "vnodes-repair.svg": _VNODES["repair_minutes"],
        "vnodes-join.svg": _VNODES["join_moved"],
    },
)
LINKS = Finding(
    "compare",
    ("sites=3", "far_ms=2,20,200,1500", "r=1,2", "w=1,2"),
    {
        "links-latency.svg": _by_round_trip("mean_ms", "mean latency (ms)", "xy"),
        "links-stale.svg": _by_round_trip("stale", "share of stale reads", "x"),
    },
)
STALENESS = Finding(
    "staleness",
    (),
    {"staleness.svg": replace(staleness.PLOTS[0], by=("model",), panels="", where={"r": 1, "w": 1})},
)
EXACT = Finding("exact", (), {"exact-latency.svg": exact.PLOTS[0], "exact-cut.svg": exact.PLOTS[2]})
RACKS = Finding("vnodes", ("nodes=12", "partitions=64,1024", "sites=1,3"), {})
PARTITIONS = Finding("compare", ("nodes=12", "partitions=64,1024"), {})
COMMANDS = Finding(
    "compare", ("sites=3", "far_ms=100", "per_s=30", "r=2,1,local", "w=2,1,local", "workload=INCR"), {}
)
QUEUES = Finding(
    "compare",
    ("sites=3", "nodes=6", "n=6", "per_s=30", "keys=3", "workload=queues", "bucket=plain,local,home,exact"),
    {},
)
FAILURES = Finding("compare", ("workload=GET,INCR", "fault=kill,freeze", "takeover_ms=100,1000"), {})
SIZES = Finding("vnodes", ("nodes=4,24,100",), {})
FINDINGS = (VNODES, SIZES, RACKS, PARTITIONS, LINKS, COMMANDS, QUEUES, STALENESS, EXACT, FAILURES)

if __name__ == "__main__":
    for finding in [one for one in FINDINGS if one.plots]:
        print(finding.command, flush=True)
        finding.draw(finding.run(Options(jobs=os.cpu_count() or 1)), IMAGES)
