"""``python -m tests.mutants``: see the package."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from multiprocessing import get_context

import click
from rich.console import RenderableType
from rich.text import Text

from sadik.cli.output.tables import table
from sadik.cli.session import people
from sadik.cli.sim.command_io import progress_bar
from sadik.cli.sim.commands import play_file
from sadik.plurals import counted
from sadik.sim.scenarios.scenario import parse
from tests.mutants.catalogue import MUTANTS, WITHOUT, by_name, chosen
from tests.mutants.hunt import SEEDS_MAX, Hunt, hunt, hunt_by_name
from tests.mutants.mutant import Mutant


@click.command()
@click.option("--mutant", "names", multiple=True, metavar="NAME", help="Or a row, as Z4.  [default: all]")
@click.option("--seeds-max", type=click.IntRange(1), default=SEEDS_MAX, show_default=True, metavar="N")
@click.option("--jobs", type=click.IntRange(1), default=1, show_default=True, metavar="N", help="Processes.")
@click.option("--scenario", metavar="FILE", help="Play this with one mutant, in the place of seeds.")
@click.option("--record", metavar="FILE", help="Write a run file of the scenario, for `sadik sim view`.")
@click.option("--list", "lists", is_flag=True, help="Describe the bugs without running them.")
def mutants(
    names: tuple[str, ...], seeds_max: int, jobs: int, scenario: str | None, record: str | None, lists: bool
) -> None:
    """Plant each known bug, and run seeds until a checker notices it; exit code 1 if one survives."""
    try:
        wanted = chosen(names)
    except KeyError as error:
        shown = ", ".join(f'"{mutant.name}"' for mutant in MUTANTS)
        raise click.UsageError(f"there is no mutant {error.args[0]!r}; there are {shown}") from None
    if lists:
        unplanted = [f"{row}: not planted\n  {reason}" for row, reason in WITHOUT.items() if not names]
        print(*map(_description, wanted), *unplanted, sep="\n\n")
        return
    if scenario is not None:
        if len(wanted) != 1:
            found = ", ".join(f'"{mutant.name}"' for mutant in wanted if names)
            raise click.UsageError(f"--scenario needs one --mutant{found and f', and these are {found}'}")
        sys.exit(0 if _is_noticed(wanted[0], scenario, record) else 1)
    if record is not None:
        raise click.UsageError("--record needs --scenario")
    hunts: dict[str, Hunt] = {}
    with progress_bar() as progress:
        bar = progress.add_task("mutants", total=len(wanted), note="")

        def report(note: str) -> None:
            progress.update(bar, note=note)
            progress.refresh()

        for done in _hunts([mutant.name for mutant in wanted], seeds_max, jobs, report):
            hunts[done.name] = done
            progress.update(bar, advance=1)
            progress.refresh()
    console = people()
    for part in _tables([hunts[mutant.name] for mutant in wanted]):
        console.print(part)
    sys.exit(0 if all(hunt.caught for hunt in hunts.values()) else 1)


def _description(mutant: Mutant) -> str:
    seeds = [f"{', '.join(mutant.caught_by)} in {', '.join(mutant.profiles)}"] if mutant.caught_by else []
    noticed_by = "; ".join([*seeds, *mutant.claims])
    return f"{', '.join(mutant.rows)}: {mutant.name}\n  {mutant.description}\n  Noticed by: {noticed_by}"


def _is_noticed(mutant: Mutant, path: str, record: str | None) -> bool:
    """Run a scenario without the bug and with it, and print what the bug changes."""
    # The first run also forms the cluster, which must be done by the unmutated code.
    scenario, outputs = play_file(path, None)
    with mutant.planted():
        _, mutated = play_file(path, record, mutant.name)
    difference = parse(scenario.render(outputs)).difference(mutated)
    print(difference or f'The scenario goes the same way with the bug "{mutant.name}".')
    return bool(difference)


def _hunts(names: list[str], seeds_max: int, jobs: int, report: Callable[[str], None]) -> Iterator[Hunt]:
    """Yield the hunts in order of completion."""
    if jobs == 1:
        for name in names:
            yield hunt(by_name(name), seeds_max, lambda seeds, name=name: report(f"{name}, seed {seeds:,}"))
        return
    with ProcessPoolExecutor(jobs, mp_context=get_context("spawn")) as pool:
        for done in as_completed([pool.submit(hunt_by_name, name, seeds_max) for name in names]):
            report(done.result().name)
            yield done.result()


def _tables(hunts: Sequence[Hunt]) -> Iterator[RenderableType]:
    rows = table("rows", "mutant", "caught by", "one cluster", "profile")
    for name in ("seed", "after seeds", "CPU s"):
        rows.add_column(name, justify="right")
    for result in hunts:
        caught = Text(", ".join(result.invariants)) if result.caught else Text("survives", style="red")
        rows.add_row(
            ", ".join(by_name(result.name).rows),
            result.name,
            caught,
            "yes" if result.claims else "",
            result.profile,
            str(result.seed) if result.seed >= 0 else "",
            f"{result.seeds:,}",
            f"{result.cpu_s:.0f}",
        )
    yield rows
    for result in hunts:
        for alarm in result.false_alarms:
            text = f"{alarm.violation.invariant} {alarm.violation.text}"
            where = f"{result.name}: {alarm.profile} {alarm.seed} fails without it, too: "
            yield Text(where + text, style="yellow")
    caught = [hunt for hunt in hunts if hunt.caught]
    last = max((result.seeds for result in caught if result.seed >= 0), default=0)
    yield Text("")
    yield Text(
        f"{len(caught)} of {counted(len(hunts), 'mutant')} caught; the slowest after {counted(last, 'seed')}"
    )


if __name__ == "__main__":
    mutants()
