"""Experiments, which run every combination of some settings on the same seeds and compare them.

The ``compare`` study and users' own studies build an ``Experiment``. A ``Figure`` is a statistic: a function
from the outcomes of one setting's repetitions to an ``Estimate``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import fields, replace
from functools import partial
from itertools import product
from typing import Any, Final

from sadik.errors import InvalidRequest
from sadik.sim.clients.applications import APPLICATIONS, AuditedLoad
from sadik.sim.measurements import Answers, Load
from sadik.study.effects import why_not_comparable
from sadik.study.interface import Cell, Options, Plot, Table
from sadik.study.intervals import (
    Estimate,
    difference_of,
    factor_of,
    mean_of,
    ratio_of,
    share_of,
)
from sadik.study.load_statistics import failed_share, failure_notes, latency_ms, request_counts, stale_share
from sadik.study.setting import Outcome, Setting, run_setting

Figure = Callable[[Sequence[Outcome]], Estimate]
Row = Sequence[Cell | Estimate]

_TIME_STEPS: Final = 10
"""The number of intervals in the table ``over_time``."""
_MARGIN: Final = 1.05
"""Two statistics count as equal if they differ by at most this factor."""
_RANKED_STATISTICS: Final = (
    "read_mean_ms",
    "write_mean_ms",
    "stale",
    "failed",
    "sent_bytes",
    "lost",
    "doubled",
)

PLOTS: Final = (
    Plot(
        "Mean latency", "setting", ("read_mean_ms", "write_mean_ms"), log="auto", y_label="mean latency (ms)"
    ),
    Plot("Stale reads and failed requests", "setting", ("stale", "failed"), log="auto", y_label="share"),
    Plot(
        "Staleness against latency",
        *("mean_ms", "stale"),
        by=("setting",),
        joined=False,
        log="auto",
        x_label="mean latency (ms)",
        y_label="share of stale reads",
    ),
    Plot(
        "Latency over time",
        "time_s",
        "mean_ms",
        by=("setting",),
        table="over_time",
        log="auto",
        y_label="mean latency (ms)",
    ),
    Plot("Traffic between nodes", "setting", "sent_bytes", log="auto", y_label="bytes for one request"),
)


def _from_loads(estimate: Callable[[Sequence[Load]], Estimate], runs: Sequence[Outcome]) -> Estimate:
    return estimate([run.load for run in runs])


def _mean_latency(runs: Sequence[Outcome]) -> Estimate:
    return mean_of([run.load.reads.times_ms + run.load.writes.times_ms for run in runs])


def _bytes_per_request(runs: Sequence[Outcome]) -> Estimate:
    return ratio_of([run.sent_bytes for run in runs], request_counts([run.load for run in runs]))


def _mean_lag(name: str, runs: Sequence[Outcome]) -> Estimate:
    return mean_of(
        [[getattr(sample, name) for sample in run.load.reads.samples if sample.behind] for run in runs]
    )


STATISTICS: Final[Mapping[str, Figure]] = {
    "mean_ms": _mean_latency,
    **{
        f"{side}_{name}_ms": partial(_from_loads, partial(latency_ms, f"{side}s", chance))
        for side in ("read", "write")
        for name, chance in (("mean", None), ("p99", 0.99))
    },
    "stale": partial(_from_loads, stale_share),
    "stale_age_ms": partial(_mean_lag, "age_ms"),
    "stale_versions": partial(_mean_lag, "behind"),
    "failed": partial(_from_loads, failed_share),
    "sent_bytes": _bytes_per_request,
}


def _sibling_share(runs: Sequence[Outcome]) -> Estimate:
    seen = [run.load.reads.siblings for run in runs]
    several = [sum(reads for values, reads in counts.items() if values > 1) for counts in seen]
    return share_of(several, [sum(counts.values()) for counts in seen])


def _audited_share(part: str, whole: str, runs: Sequence[Outcome]) -> Estimate:
    return share_of(*([getattr(run.load, name, 0) for run in runs] for name in (part, whole)))


def _lost_writes(runs: Sequence[Outcome]) -> Estimate:
    loads = [run.load for run in runs]
    return mean_of(
        [[load.lost] if isinstance(load, AuditedLoad) and load.acknowledged else [] for load in loads]
    )


def _longest_ms(runs: Sequence[Outcome]) -> Estimate:
    return mean_of([sorted(run.load.reads.times_ms + run.load.writes.times_ms)[-1:] for run in runs])


ANOMALIES: Final[Mapping[str, Figure]] = {
    "siblings": _sibling_share,
    "lost": partial(_audited_share, "lost", "acknowledged"),
    "lost_writes": _lost_writes,
    "doubled": partial(_audited_share, "doubled", "given"),
}
"""The additional statistics that are reported when the workload is an application."""
_GROUP_STATISTICS: Final = ("mean_ms", "read_mean_ms", "write_mean_ms", "stale", "failed")


class Experiment:
    """Runs all combinations of some values of a setting's fields, and compares each with the first.

    Args:
        varied: For each field a list of values, or a mapping from labels to values.
    Attributes:
        varied: The names of these fields.
        settings: The setting of each combination, by the combination's name.
        cells: The labels of each combination's values, by the same name.
    Raises:
        InvalidRequest: There is no such field, or a value does not fit or cannot take effect.
    """

    def __init__(self, base: Setting | None = None, /, **varied: Iterable[Any] | Mapping[str, Any]) -> None:
        check_fields(varied)
        choices = [_labelled_values(name, values) for name, values in varied.items()]
        self.varied = list(varied)
        self.cells: dict[str, list[Cell]] = {}
        self.settings: dict[str, Setting] = {}
        for combination in product(*choices):
            chosen = dict(zip(varied, combination, strict=True))
            name = " ".join(f"{field}={label}" for field, (label, _) in chosen.items()) or "as given"
            self.cells[name] = [label for label, _ in combination]
            self.settings[name] = replace(
                base or Setting(), **{field: choice[1] for field, choice in chosen.items()}
            )
        compared = [name for name, values in zip(varied, choices, strict=True) if len(values) > 1]
        _check_effects(list(self.settings.values()), compared)

    def run(self, options: Options | None = None, **figures: Figure) -> Table:
        """Run all settings, and return a table with one row for each.

        The table has the parts ``differences``, ``by_node`` and ``over_time``.

        Args:
            figures: Further columns, each a function of the outcomes of a setting's repetitions.
        """
        options, statistics = options or Options(), dict(STATISTICS)
        if any(setting.planned_faults() for setting in self.settings.values()):
            statistics["longest_ms"] = _longest_ms
        if any(str(setting.workload).lower() in APPLICATIONS for setting in self.settings.values()):
            statistics |= ANOMALIES
        statistics |= figures
        settings = [
            replace(setting, seconds=max(0.001, setting.seconds * options.effort))
            for setting in self.settings.values()
        ]
        outcomes = options.repeat(run_setting, [(setting, options.file) for setting in settings])
        runs_by_setting = dict(zip(self.settings, outcomes, strict=True))
        values = {
            name: {title: statistic(runs) for title, statistic in statistics.items()}
            for name, runs in runs_by_setting.items()
        }
        has_intervals = options.repetitions > 1
        rows = []
        for name, runs in runs_by_setting.items():
            is_beaten = any(
                _beats(values[other], values[name], runs_by_setting[other], runs) for other in runs_by_setting
            )
            rows.append(
                (name, *self.cells[name], *values[name].values(), not is_beaten if has_intervals else None)
            )
        differences = _differences(runs_by_setting, statistics)
        step_s = max(setting.seconds for setting in settings) / _TIME_STEPS
        parts = {
            "differences": differences,
            "by_node": _grouped_table(runs_by_setting, "node", Answers.by_node),
            "over_time": _grouped_table(runs_by_setting, "time_s", lambda answers: answers.over_time(step_s)),
        }
        standing = sum(map(bool, differences.column("stands_out")))
        note = f"Each setting is compared with {next(iter(runs_by_setting))}, on the same seeds. " + (
            f"Of {len(differences.rows)} differences, {standing} are statistically significant. By chance "
            "alone, 5 % would be."
            if has_intervals
            else "With one repetition, a difference cannot be told from noise."
        )
        columns = ("setting", *self.varied, *statistics, "unbeaten")
        notes = [note] if differences.rows else []
        for field in self._fields_with_identical_runs(runs_by_setting):
            notes.append(f"{field} had no effect in these settings: all its values gave identical runs.")
        if len({str(setting.engine) for setting in settings}) > 1:
            notes.append("Engines take no simulated time, so the latencies do not compare their speed.")
        for name, runs in runs_by_setting.items():
            notes += failure_notes((run.load for run in runs), f"({name})")
        return Table(columns, rows, notes, parts, shown=("differences",), varied=self.varied)

    def _fields_with_identical_runs(self, runs_by_setting: Mapping[str, Sequence[Outcome]]) -> Iterator[str]:
        """The compared fields whose values changed no outcome, in any combination of the other fields."""
        for index, field in enumerate(self.varied):
            groups: dict[tuple[Cell, ...], list[Sequence[Outcome]]] = {}
            for name, cells in self.cells.items():
                groups.setdefault((*cells[:index], *cells[index + 1 :]), []).append(runs_by_setting[name])
            if all(group.count(group[0]) == len(group) > 1 for group in groups.values()):
                yield field


def _check_effects(settings: Sequence[Setting], compared: Sequence[str]) -> None:
    """Raise ``InvalidRequest`` for a value, other than a default, that takes effect in no combination."""

    def reason_of(setting: Setting, name: str) -> str:
        return setting.why_without_effect(name) or (
            why_not_comparable(setting, name) if name in compared else ""
        )

    default = Setting()
    for setting, name in product(settings, (field.name for field in fields(Setting))):
        value, reason = getattr(setting, name), reason_of(setting, name)
        alike = (other for other in settings if getattr(other, name) is value)
        if reason and value != getattr(default, name) and all(reason_of(other, name) for other in alike):
            raise InvalidRequest(f"{name} has no effect {reason}")


def check_fields(names: Iterable[str]) -> None:
    """Raise ``InvalidRequest`` unless a setting has these fields."""
    known = [field.name for field in fields(Setting)]
    for name in names:
        if name not in known:
            raise InvalidRequest(f"unknown setting {name!r}; available: {', '.join(known)}")


def _labelled_values(field: str, values: Iterable[Any] | Mapping[str, Any]) -> list[tuple[Cell, Any]]:
    if isinstance(values, str) or not isinstance(values, Iterable):
        raise InvalidRequest(f"{field} takes a list of values, such as {field}=[{values!r}]")
    pairs: list[tuple[Cell, Any]] = []
    for label, value in (
        values.items() if isinstance(values, Mapping) else ((value, value) for value in values)
    ):
        if not (label is None or isinstance(label, str | int | float)):
            label = label_of(label)
        pairs.append((label, value))
    if not pairs or len({label for label, _ in pairs}) < len(pairs):
        raise InvalidRequest(
            f"{field} needs one or more values with distinct names, not {[label for label, _ in pairs]}"
        )
    return pairs


def label_of(value: object) -> str:
    """The name of a class or function, or a description of another object, as tables show it."""
    # A usual repr has an address, which differs from run to run.
    text = type(value).__name__ if " at 0x" in repr(value) else repr(value)
    return str(getattr(value, "__name__", text))


def _is_significant(difference: Estimate) -> bool | None:
    if difference.low is None or difference.high is None:
        return None
    return difference.low > 1e-9 or difference.high < -1e-9


def _beats(
    own: Mapping[str, Estimate],
    other: Mapping[str, Estimate],
    runs: Sequence[Outcome],
    base: Sequence[Outcome],
) -> bool:
    """Whether the setting with the estimates ``own`` dominates the one with ``other``.

    It must be worse by more than ``_MARGIN`` in no ranked statistic, and better in at least one by a
    difference that exceeds ``_MARGIN`` and is statistically significant.
    """
    better = []
    for name in filter(own.__contains__, _RANKED_STATISTICS):
        own_value, other_value = own[name].value, other[name].value
        if own_value is None or other_value is None:
            continue
        if own_value > _MARGIN * other_value:
            return False
        if _MARGIN * own_value < other_value:
            better.append(name)
    return any(
        _is_significant(difference_of({**STATISTICS, **ANOMALIES}[name], runs, base)) for name in better
    )


def _differences(runs_by_setting: Mapping[str, Sequence[Outcome]], statistics: Mapping[str, Figure]) -> Table:
    (_, base), *others = runs_by_setting.items()
    rows: list[Row] = []
    for name, runs in others:
        for title, figure in statistics.items():
            difference = difference_of(figure, runs, base)
            if difference.value is not None:
                rows.append(
                    (name, title, difference, factor_of(figure, runs, base), _is_significant(difference))
                )
    return Table(("setting", "figure", "difference", "factor", "stands_out"), rows)


def _grouped_table(
    runs_by_setting: Mapping[str, Sequence[Outcome]],
    column: str,
    split: Callable[[Answers], Mapping[Any, Answers]],
) -> Table:
    """A table with the statistics of each group of requests that ``split`` returns."""
    rows: list[Row] = []
    for name, runs in runs_by_setting.items():
        sides = [(split(run.load.reads), split(run.load.writes)) for run in runs]
        for part in sorted({part for pair in sides for side in pair for part in side}):
            loads = [Load(*(side.get(part, Answers()) for side in pair)) for pair in sides]
            estimates = {
                title: STATISTICS[title]([Outcome(load, 0) for load in loads]) for title in _GROUP_STATISTICS
            }
            rows.append((name, part, *estimates.values()))
    return Table(("setting", column, *_GROUP_STATISTICS), rows)
