"""``sadik check``: reports which consistency models a recorded history satisfies.

The checkers are imported only when the command runs.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click
from rich.text import Text

from sadik.cli.output.fitting import FittingTable
from sadik.cli.session import people
from sadik.errors import InvalidRequest
from sadik.plurals import counted

if TYPE_CHECKING:
    from sadik.study.histories.verdicts import Verdict

_LINES_SHOWN: Final = 12


@click.group(short_help="Check a history against consistency models.")
def check() -> None:
    """Check a recorded run offline, without contacting a node."""


@check.command()
@click.argument("path", metavar="FILE")
@click.option(
    "--versions",
    type=click.IntRange(0),
    default=1,
    metavar="K",
    help="Staleness bound: number of writes a read may miss.  [default: 1]",
)
@click.option(
    "--ms",
    "age_ms",
    type=click.FloatRange(0),
    default=100.0,
    metavar="T",
    help="Staleness bound in milliseconds.  [default: 100]",
)
@click.option(
    "--require",
    multiple=True,
    metavar="MODEL",
    help="Exit with 1 unless the history satisfies this model, such as causal.",
)
@click.option(
    "--out",
    metavar="DIR",
    help="Save each counterexample from a run file here, as a run file and a scenario.",
)
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
@click.pass_context
def history(
    context: click.Context,
    /,
    path: str,
    versions: int,
    age_ms: float,
    require: tuple[str, ...],
    out: str | None,
    as_json: bool,
) -> int:
    """Report which consistency models the history in FILE satisfies.

    A counterexample is shown for each violated model. FILE is a Sadik run file, or a Jepsen or Porcupine
    history.
    """
    from sadik.sim.records.recording import encode_run
    from sadik.study.histories import strong_requests
    from sadik.study.histories.formats import read_history
    from sadik.study.histories.scenarios import scenario_of
    from sadik.study.histories.verdicts import excerpt, format_timeline, judge

    try:
        recorded = read_history(Path(path).read_bytes())
    except OSError as error:
        raise click.UsageError(f"cannot read {path}: {error.strerror}") from None
    except InvalidRequest as error:
        raise click.UsageError(f"{path}: {error}") from None
    if out is not None and recorded.run is None:
        raise click.UsageError(f"--out needs a run file, but {path} is the history of another store")
    verdicts = judge(recorded, versions=versions, age_ms=age_ms)
    names = {verdict.model.replace(" ", "-"): verdict for verdict in verdicts}
    required = [name.lower().replace(" ", "-") for name in require]
    if unknown := [name for name in required if name not in names]:
        raise click.UsageError(f"--require: unknown model {unknown[0]}; available: {', '.join(names)}")
    timelines = {
        verdict.model: format_timeline(verdict.example, is_timed=recorded.is_timed)
        for verdict in verdicts
        if verdict.example
    }
    timelines |= {
        verdict.model: strong_requests.format_timeline(verdict.requests)
        for verdict in verdicts
        if verdict.requests
    }
    scenarios: dict[str, str] = {}
    if out is not None and recorded.run is not None:
        try:
            Path(out).mkdir(parents=True, exist_ok=True)
            for name, verdict in names.items():
                if verdict.example:
                    Path(out, f"{name}.jsonl").write_bytes(encode_run(excerpt(recorded.run, verdict.example)))
                    if text := scenario_of(recorded.run, verdict, versions=versions, age_ms=age_ms):
                        scenarios[verdict.model] = str(Path(out, f"{name}.txt"))
                        Path(scenarios[verdict.model]).write_text(text, "utf-8")
                elif verdict.requests:
                    Path(out, f"{name}.jsonl").write_bytes(
                        encode_run(strong_requests.excerpt(recorded.run, verdict.requests))
                    )
        except OSError as error:
            raise click.UsageError(f"--out: cannot write {error.filename}: {error.strerror}") from None
    if as_json or context.find_root().params.get("as_json"):
        models = [
            {
                "model": verdict.model,
                "verdict": verdict.word,
                "unit": verdict.unit,
                "judged": verdict.judged,
                "broken": verdict.broken,
                "unjudged": verdict.unjudged,
                "causes": verdict.causes,
                "example": [access.number for access in verdict.example],
                "exact_example": [request.number for request in verdict.requests],
                "story": timelines.get(verdict.model, []),
                "scenario": scenarios.get(verdict.model),
            }
            for verdict in verdicts
        ]
        print(
            json.dumps(
                {"models": models, "keys_left_out": recorded.left_out, "notes": recorded.notes}, indent=2
            )
        )
    else:
        table = FittingTable("model", "verdict", "broken by", "not judged")
        for verdict in verdicts:
            broken = f"{verdict.broken:,} of {verdict.judged:,} {verdict.unit}" if verdict.judged else "-"
            table.add_row(
                verdict.model,
                verdict.word,
                broken,
                counted(verdict.unjudged, verdict.unit[:-1]) if verdict.unjudged else "",
            )
        people().print(table)
        for line in [*_omissions(verdicts), *recorded.notes]:
            people().print(Text(line))
        _print_counter_examples(timelines, "ms" if recorded.is_timed else "events")
        if out is not None and timelines:
            print()
            for model in timelines:
                print(f"{model}: {scenarios.get(model, 'no scenario was found, so repeat the seed')}")
    return int(any(names[name].word != "kept" for name in required))


def _omissions(verdicts: list[Verdict]) -> list[str]:
    """Return one sentence for each reason why a model's checker skipped part of the history."""
    counts: dict[str, dict[str, int]] = {}
    for verdict in verdicts:
        for cause, count in verdict.causes.items():
            counts.setdefault(cause, {})[verdict.unit.removesuffix("s")] = count
    return [
        f"Not checked ({', '.join((counted(count, unit) for unit, count in units.items()))}): {cause}."
        for cause, units in counts.items()
    ]


def _print_counter_examples(timelines: dict[str, list[str]], unit: str) -> None:
    """Print each counter-example once, below all models that it breaks."""
    models: dict[tuple[str, ...], list[str]] = {}
    for model, lines in timelines.items():
        models.setdefault(tuple(lines), []).append(model)
    for timeline, names in models.items():
        people().print(Text(f"\nCounterexample to {', '.join(names)} (times in {unit}):", style="bold"))
        if len(timeline) > _LINES_SHOWN:
            print(f"({counted(len(timeline) - _LINES_SHOWN, 'earlier operation')}; --json has all)")
        print("\n".join(timeline[-_LINES_SHOWN:]))
