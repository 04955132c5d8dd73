"""``sadik check``: which consistency models a history keeps. The checkers are imported when they run."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click
from rich.text import Text

from sadik.cli.fitting import FittingTable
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
    from sadik.study.histories import exact
    from sadik.study.histories.formats import read_history
    from sadik.study.histories.scenarios import scenario_of
    from sadik.study.histories.verdicts import excerpt, judge, story

    try:
        found = read_history(Path(path).read_bytes())
    except OSError as error:
        raise click.UsageError(f"cannot read {path}: {error.strerror}") from None
    except InvalidRequest as error:
        raise click.UsageError(f"{path}: {error}") from None
    if out is not None and found.run is None:
        raise click.UsageError(f"--out needs a run file, and {path} is the history of another store")
    verdicts = judge(found, versions=versions, age_ms=age_ms)
    names = {one.model.replace(" ", "-"): one for one in verdicts}
    required = [name.lower().replace(" ", "-") for name in require]
    if unknown := [name for name in required if name not in names]:
        raise click.UsageError(f"--require: there is no model {unknown[0]}; there are {', '.join(names)}")
    stories = {one.model: story(one.example, is_timed=found.is_timed) for one in verdicts if one.example}
    stories |= {one.model: exact.story(one.requests) for one in verdicts if one.requests}
    scenarios: dict[str, str] = {}
    if out is not None and found.run is not None:
        try:
            Path(out).mkdir(parents=True, exist_ok=True)
            for name, one in names.items():
                if one.example:
                    Path(out, f"{name}.jsonl").write_bytes(encode_run(excerpt(found.run, one.example)))
                    if text := scenario_of(found.run, one, versions=versions, age_ms=age_ms):
                        scenarios[one.model] = str(Path(out, f"{name}.txt"))
                        Path(scenarios[one.model]).write_text(text, "utf-8")
                elif one.requests:
                    Path(out, f"{name}.jsonl").write_bytes(encode_run(exact.excerpt(found.run, one.requests)))
        except OSError as error:
            raise click.UsageError(f"--out: cannot write {error.filename}: {error.strerror}") from None
    if as_json or context.find_root().params.get("as_json"):
        models = [
            {
                "model": one.model,
                "verdict": one.word,
                "unit": one.unit,
                "judged": one.judged,
                "broken": one.broken,
                "unjudged": one.unjudged,
                "causes": one.causes,
                "example": [access.number for access in one.example],
                "exact_example": [request.number for request in one.requests],
                "story": stories.get(one.model, []),
                "scenario": scenarios.get(one.model),
            }
            for one in verdicts
        ]
        print(json.dumps({"models": models, "keys_left_out": found.left_out, "notes": found.notes}, indent=2))
    else:
        table = FittingTable("model", "verdict", "broken by", "not judged")
        for one in verdicts:
            broken = f"{one.broken:,} of {one.judged:,} {one.unit}" if one.judged else "-"
            table.add_row(
                one.model, one.word, broken, counted(one.unjudged, one.unit[:-1]) if one.unjudged else ""
            )
        people().print(table)
        for line in [*_omissions(verdicts), *found.notes]:
            people().print(Text(line))
        _print_counter_examples(stories, "ms" if found.is_timed else "events")
        if out is not None and stories:
            print()
            for model in stories:
                print(f"{model}: {scenarios.get(model, 'no scenario was found, so repeat the seed')}")
    return int(any(names[name].word != "kept" for name in required))


def _omissions(verdicts: list[Verdict]) -> list[str]:
    """A sentence for each cause for which some model has not judged something."""
    counts: dict[str, dict[str, int]] = {}
    for one in verdicts:
        for cause, count in one.causes.items():
            counts.setdefault(cause, {})[one.unit.removesuffix("s")] = count
    return [
        f"Not judged ({', '.join(counted(count, unit) for unit, count in units.items())}): {cause}."
        for cause, units in counts.items()
    ]


def _print_counter_examples(stories: dict[str, list[str]], unit: str) -> None:
    """Print each counter-example once, below all models that it breaks."""
    models: dict[tuple[str, ...], list[str]] = {}
    for model, lines in stories.items():
        models.setdefault(tuple(lines), []).append(model)
    for told, names in models.items():
        people().print(Text(f"\nAgainst {', '.join(names)} (times in {unit}):", style="bold"))
        if len(told) > _LINES_SHOWN:
            print(f"({counted(len(told) - _LINES_SHOWN, 'earlier operation')}; --json has all)")
        print("\n".join(told[-_LINES_SHOWN:]))
