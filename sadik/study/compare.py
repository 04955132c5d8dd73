"""How do these settings differ in latency, staleness and bytes?

Each setting runs on simulated clusters with the code that ships. All settings get the same requests at the
same times, so a difference needs fewer runs than two separate figures would. "sent_bytes" is the traffic
between nodes for one request. "stale_age_ms" and "stale_versions" say how far a stale read is behind, on
average.

A setting is "unbeaten" if no other one is better in one figure and as good in all others. The figures are the
mean latencies of reads and of writes, stale reads, failed requests, bytes, and lost and doubled writes.
Figures within 5 % count as equal.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from sadik.errors import InvalidRequest
from sadik.node.policies import KINDS
from sadik.study import experiment
from sadik.study.interface import Options, Table
from sadik.study.monitor_logs import read_monitor_log
from sadik.study.round_trips import read_round_trips, skipped_lines
from sadik.study.setting import Setting
from sadik.study.workloads import MONITOR

INPUT: Final = "round trips between sites in ms, as CSV"
PLOTS: Final = experiment.PLOTS
_OBJECT_FIELDS: Final = ("shape", "rate", "faults", "policy")
_TEXT_FIELDS: Final = ("python", "placement", "hash", "engine", *KINDS)
_NUMBER: Final = r"[0-9]*\.?[0-9]+"
_MBIT_EXPONENTS: Final = {"k": -3, "m": 0, "g": 3}
"""The power of ten that converts each prefix of bit/s to Mbit/s."""


def run(options: Options) -> Table:
    given = values_of(options.vary)
    if "workload" not in given and all(len(values) == 1 for values in given.values()):
        raise InvalidRequest("nothing to compare: specify several values, such as --vary r=1,2 --vary w=1,2")
    table = experiment_of(given, options.input).run(options)
    logs = [
        workload.removeprefix(MONITOR)
        for workload in given.get("workload", ())
        if str(workload).startswith(MONITOR)
    ]
    skipped = [note for path in logs for note in read_monitor_log(path).notes]
    return replace(table, notes=[*table.notes, *skipped, *skipped_lines(options.input)])


def values_of(vary: Sequence[str] | Mapping[str, Sequence[Any]]) -> dict[str, list[Any]]:
    """Parse the arguments of ``--vary`` into the values of each field. Raises InvalidRequest."""
    if isinstance(vary, Mapping):
        experiment.check_fields(vary)
        if empty := [name for name, values in vary.items() if not values]:
            raise InvalidRequest(f"{empty[0]} needs a value")
        return {name: list(values) for name, values in vary.items()}
    given: dict[str, list[Any]] = {}
    for text in vary:
        name, equals, values = (part.strip() for part in text.partition("="))
        name = name.lower().replace("-", "_")
        if not equals or not all(map(str.strip, values.split(","))):
            raise InvalidRequest(f"invalid --vary {text!r}: expected NAME=VALUE,VALUE, such as r=1,2")
        experiment.check_fields([name])
        if name in given or name in _OBJECT_FIELDS:
            why = (
                "is given twice" if name in given else "is a Python object; write a study with an Experiment"
            ) + ", or use --vary fault=kill" * (name == "faults")
            raise InvalidRequest(f"--vary: {name} {why}")
        given[name] = [_parse_value(name, value.strip()) for value in values.split(",")]
    return given


def experiment_of(given: Mapping[str, Sequence[Any]], round_trips: bytes | None) -> experiment.Experiment:
    """Make the experiment that combines the given values. Raises InvalidRequest.

    ``round_trips`` is the content of a CSV file, which sets the sites and their links.
    """
    varied = {name: values for name, values in given.items() if len(values) > 1}
    # The base setting must be valid, so it takes the first value of each field.
    first = {name: values[0] for name, values in given.items()}
    if round_trips is not None:
        if clash := sorted({"sites", "far_ms", "link"} & set(given)):
            raise InvalidRequest(
                f"--input defines the sites and their links, so --vary cannot set {clash[0]}"
            )
        first["sites"] = read_round_trips(round_trips)
        first.setdefault("nodes", 2 * len(first["sites"].names))
    return experiment.Experiment(Setting(**first), **varied)


def _parse_value(name: str, text: str) -> object:
    if name in _TEXT_FIELDS:
        return text
    word = text.lower()
    if name == "workload":
        return word if len(word) == 1 else text
    for kind in (int, float):
        with suppress(ValueError):
            return kind(word)
    if name == "loss" and (share := re.fullmatch(rf"({_NUMBER}) ?%", word)):
        return float(f"{share[1]}e-2")
    # Bytes have a capital B, and are refused.
    if name == "bandwidth" and (
        rate := re.fullmatch(rf"({_NUMBER}) ?([kKmMgG])(?:bit|bit/s|bps|b/s)?", text)
    ):
        return float(f"{rate[1]}e{_MBIT_EXPONENTS[rate[2].lower()]}")
    return {"true": True, "false": False}.get(word, text if name == "bandwidth" else word)
