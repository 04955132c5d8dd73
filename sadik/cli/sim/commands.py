"""``sadik sim``: runs seeds and scenarios in the simulator.

Everything runs in this process, and no real node is contacted. The commands import the simulator lazily,
because it imports the whole server.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from sadik.cli.session import PROGRAM, people
from sadik.cli.sim import tables as sim_tables
from sadik.cli.sim.command_io import (
    EXIT_FAILED,
    EXIT_OK,
    JOBS_MAX,
    JSON_OPTION,
    asked_for_json,
    interruptible,
    print_result,
    progress_bar,
    read_text,
    write_file,
)
from sadik.decoding import text_of
from sadik.env.clock import SystemClock
from sadik.errors import InvalidRequest
from sadik.plurals import counted

if TYPE_CHECKING:
    from sadik.sim.profiles.run import Result
    from sadik.sim.profiles.run_plan import Plan
    from sadik.sim.profiles.sweep import CampaignOptions
    from sadik.sim.scenarios.scenario import Scenario

_CAMPAIGN_RUNS: Final = 100
"""The runs that a campaign spends on shrinking its first failing seed, about a minute."""
_FAILURES_SHOWN: Final = 10
"""The most failing seeds that are reported while the campaign still runs."""

_RUN_OPTIONS: Final = ("profile", "nodes", "operations", "faults", "engine", "hash")


def _run_options[Decorated: Callable[..., Any]](function: Decorated) -> Decorated:
    """Add the options that define a run together with its seed."""
    for option in (
        click.option(
            "--hash", default="blake3", metavar="NAME", help="Hash function for keys.  [default: blake3]"
        ),
        click.option("--engine", default="log", metavar="NAME", help="Storage engine.  [default: log]"),
        click.option("--vnodes", type=click.IntRange(1), metavar="T", help="Tokens or copysets per node."),
        click.option(
            "--placement", metavar="NAME", help="Placement strategy.  [default: set by the profile]"
        ),
        click.option("--faults/--no-faults", default=True, help="Inject faults.  [default: yes]"),
        click.option(
            "--operations",
            type=click.IntRange(1),
            default=100,
            metavar="N",
            help="Total number of client operations.  [default: 100]",
        ),
        click.option(
            "--nodes",
            type=click.IntRange(2, 250),
            metavar="N",
            help="Number of nodes.  [default: set by the profile, usually 5]",
        ),
        click.option(
            "--profile",
            default="default",
            metavar="NAME",
            help="Fault and workload profile; see `sadik sim profiles`.",
        ),
    ):
        function = option(function)
    return function


class _Simulator(click.Group):
    """The command group ``sadik sim``, whose help lists its commands in the order of their use."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.commands)


@click.group(cls=_Simulator, short_help="Run deterministic simulations with fault injection.")
def sim() -> None:
    """Simulate whole clusters in virtual time, inject faults, and check the client histories.

    A seed determines a run's sizes, delays, workload and faults, so every run is reproducible.
    """


@sim.command()
@click.option(
    "--seeds", type=click.IntRange(1), default=1000, metavar="N", help="Number of seeds.  [default: 1000]"
)
@click.option(
    "--first-seed", type=click.IntRange(0), default=1, metavar="SEED", help="First seed.  [default: 1]"
)
@_run_options
@click.option(
    "--jobs", type=click.IntRange(1, JOBS_MAX), default=1, metavar="N", help="Parallel jobs.  [default: 1]"
)
@click.option(
    "--coverage/--no-coverage",
    default=None,
    help="Fail if a fault or rare state never occurred.  [default: on for 1,000 or more seeds of an "
    "unmodified profile]",
)
@click.option(
    "--shrink/--no-shrink",
    "shrinks",
    default=None,
    help="Minimize the first failing seed.  [default: yes, except with --json]",
)
@click.option("--fail-fast", is_flag=True, help="Stop at the first violation.")
@JSON_OPTION
@click.pass_context
def run(
    context: click.Context,
    /,
    seeds: int,
    first_seed: int,
    jobs: int,
    coverage: bool | None,
    shrinks: bool | None,
    fail_fast: bool,
    as_json: bool,
    **world: Any,
) -> int:
    """Run many seeds and summarize the results.

    Exits with 1 on a violation, on nondeterminism (the first seed and every hundredth run twice), or, with
    --coverage, if a fault or rare state never occurred.
    """
    from sadik.sim.profiles.catalogue import PROFILES
    from sadik.sim.profiles.sweep import COVERAGE_SEEDS, run_campaign

    options = _options(world)
    as_json = as_json or asked_for_json(context)
    clock = SystemClock()
    began_ns = clock.monotonic_ns()
    failed = 0

    def elapsed_s() -> float:
        return (clock.monotonic_ns() - began_ns) / 1e9

    with interruptible() as interrupted, progress_bar(as_json) as progress:
        bar = progress.add_task("seeds", total=seeds, note="")

        def on_result(result: Result) -> None:
            nonlocal failed
            if not result.clean:
                failed += 1
                if failed <= _FAILURES_SHOWN and not as_json:
                    progress.console.print(
                        *sim_tables.failure(result, replay_command(result.seed, options)), sep="\n"
                    )
            progress.update(bar, advance=1, note=f"{failed} failed" if failed else "")
            progress.refresh()

        summary = run_campaign(
            range(first_seed, first_seed + seeds),
            options,
            jobs=jobs,
            on_result=on_result,
            stop=lambda: bool(interrupted) or (fail_fast and failed > 0),
        )
    is_unmodified = options.faults and options.nodes in (None, PROFILES[options.profile].shape.nodes)
    # Some faults apply only to the files of the log engine.
    is_unmodified = is_unmodified and options.engine == "log"
    wanted = coverage if coverage is not None else is_unmodified and summary.seeds >= COVERAGE_SEEDS
    passed = summary.succeeded(coverage=wanted)
    document = sim_tables.campaign_document(
        summary,
        options,
        first_seed=first_seed,
        jobs=jobs,
        elapsed_s=elapsed_s(),
        coverage=wanted,
        passed=passed,
    )
    for failure in document["failed"]:
        failure["replay"] = replay_command(failure["seed"], options)
    print_result(as_json, document, sim_tables.campaign(document))
    if interrupted:
        raise click.Abort
    if summary.failed and (shrinks if shrinks is not None else not as_json):
        plan = _plan(min(result.seed for result in summary.failed), None, world)
        _shrink(plan, _CAMPAIGN_RUNS, None, as_json)
    return EXIT_OK if passed else EXIT_FAILED


@sim.command()
@click.argument("seed", type=click.IntRange(0), required=False)
@_run_options
@click.option("--plan", "plan_file", metavar="FILE", help="Use a plan saved by `shrink` instead of a seed.")
@click.option("--disk", is_flag=True, help="Include disk operations.")
@click.option("--noise", is_flag=True, help="Include heartbeats, gossip and handshakes.")
@click.option("--history", metavar="FILE", help="Save the client history as JSON Lines.")
@click.option("--record", metavar="FILE", help="Save a run file: the history with messages and versions.")
@JSON_OPTION
@click.pass_context
def replay(
    context: click.Context,
    /,
    seed: int | None,
    plan_file: str | None,
    disk: bool,
    noise: bool,
    history: str | None,
    record: str | None,
    as_json: bool,
    **world: Any,
) -> int:
    """Replay SEED and print its timeline.

    The timeline shows messages, faults, client requests and replies, and node logs, in virtual seconds since
    the start. It ends with the verdict and a hash of all events.
    """
    from sadik.sim.history import encode_line
    from sadik.sim.inner_records import Holding, Message
    from sadik.sim.profiles.run import run_plan
    from sadik.sim.records.recording import encode_run

    plan = _plan(seed, plan_file, world)
    as_json = as_json or asked_for_json(context)
    hidden = sim_tables.hidden_kinds(disk=disk, noise=noise)

    unwritten: list[OSError] = []

    def tell(line: str) -> None:
        if not unwritten and (line := sim_tables.visible_part(line, hidden)):
            try:
                print(line)
            except OSError as error:
                # Raise later: the caller is a simulated node, which would treat a closed pipe as its own
                # fault.
                unwritten.append(error)

    if not as_json:
        _print_plan(plan)
        print()
    result = run_plan(plan, None if as_json else tell, record=record is not None)
    if history is not None:
        records = (event for event in result.history.records() if not isinstance(event, Message | Holding))
        write_file("--history", history, b"".join(map(encode_line, records)))
    if record is not None:
        write_file("--record", record, encode_run(result.history))
    if unwritten:
        raise unwritten[0]
    document = sim_tables.result_document(result)
    print_result(as_json, document, sim_tables.verdict(result))
    return EXIT_OK if result.clean else EXIT_FAILED


@sim.command()
@click.argument("seed", type=click.IntRange(0), required=False)
@_run_options
@click.option("--plan", "plan_file", metavar="FILE", help="Use a plan saved by `shrink` instead of a seed.")
@click.option(
    "--runs", type=click.IntRange(1), default=300, metavar="N", help="Maximum attempts.  [default: 300]"
)
@click.option("--output", metavar="FILE", help="File for the minimized plan.  [default: sim-SEED.json]")
@JSON_OPTION
@click.pass_context
def shrink(
    context: click.Context,
    /,
    seed: int | None,
    plan_file: str | None,
    runs: int,
    output: str | None,
    as_json: bool,
    **world: Any,
) -> int:
    """Minimize a failing SEED.

    Removes faults, nodes and operations as long as the same violation still occurs.
    """
    plan = _plan(seed, plan_file, world)
    if not _shrink(plan, runs, output, as_json or asked_for_json(context)):
        raise click.ClickException(f"nothing to shrink: seed {plan.seed} passes")
    return EXIT_OK


def _shrink(plan: Plan, runs: int, output: str | None, as_json: bool) -> bool:
    """Write and show a smaller plan with the same violation. Returns False if the plan does not fail."""
    from sadik.sim.profiles.run import run_plan
    from sadik.sim.profiles.run_plan import encode_plan
    from sadik.sim.profiles.shrink import PlanShrinker

    with progress_bar(as_json) as progress:
        bar = progress.add_task("runs", total=runs, note="")

        def on_run(tried: Plan) -> None:
            faults = counted(len(shrinker.plan.disturbances), "fault")
            note = f"{faults}, {counted(len(shrinker.plan.steps), 'step')}"
            progress.update(bar, advance=1, note=note)
            progress.refresh()

        shrinker = PlanShrinker(plan, run=run_plan, runs_max=runs, on_run=on_run)
        if shrinker.result.clean:
            return False
        small = shrinker.shrink()
    path = output or f"sim-{plan.seed}.json"
    write_file("--output", path, encode_plan(small))
    document = sim_tables.shrunk_document(plan, small, shrinker.result, runs=shrinker.runs, path=path)
    command = shlex.join([PROGRAM, "sim", "replay", "--plan", path])
    print_result(as_json, document, sim_tables.shrunk(plan, small, shrinker.result, command))
    return True


@sim.command()
@click.argument("paths", nargs=-1, required=True, metavar="FILE...")
@click.option("--show", is_flag=True, help="Also print each scenario as it runs.")
@click.option(
    "--update", is_flag=True, help="Overwrite the expected output in the files with the actual output."
)
@click.option("--record", metavar="FILE", help="Save a run file of one scenario, for `view`.")
@JSON_OPTION
@click.pass_context
def scenario(
    context: click.Context,
    /,
    paths: tuple[str, ...],
    show: bool,
    update: bool,
    record: str | None,
    as_json: bool,
) -> int:
    """Run scenario files and check their output.

    A scenario is a text file of commands, each followed by its expected output. For a directory, all of its
    .txt files are run. On a mismatch, prints the difference and exits with 1.
    """
    as_json = as_json or asked_for_json(context)
    document: list[sim_tables.Document] = []
    files = _scenario_files(paths)
    if record is not None and len(files) > 1:
        raise click.UsageError(f"--record takes one scenario, not {len(files)}")
    for path in files:
        played, outputs = play_file(path, record)
        difference = played.difference(outputs)
        if update and difference:
            write_file("--update", path, played.render(outputs).encode())
        if show and not as_json:
            print(played.render(outputs))
        document.append(
            {
                "scenario": path,
                "commands": len(played.commands),
                "difference": difference,
                "updated": bool(update and difference),
            }
        )
    print_result(as_json, document, sim_tables.scenarios(document))
    return EXIT_FAILED if any(outcome["difference"] and not update for outcome in document) else EXIT_OK


def play_file(path: str, record: str | None, bug: str = "") -> tuple[Scenario, list[list[str]]]:
    """The scenario of a file, and the output of each of its commands.

    Args:
        record: The path of a run file to write.
        bug: The name of the bug that the caller has planted, for the run file.
    """
    from sadik.sim.history import History
    from sadik.sim.records.recording import encode_run
    from sadik.sim.scenarios.scenario import ScenarioError, parse
    from sadik.sim.scenarios.stage import play

    if record is not None and os.path.realpath(record) == os.path.realpath(path):
        raise click.UsageError(f"--record would overwrite the scenario {path}")
    text, history = read_text(path), History()
    try:
        parsed = parse(text)
        outputs = play(parsed, history)
    except ScenarioError as error:
        raise click.ClickException(f"{path}: {error}") from None
    if record is not None:
        history.setup.title = parsed.title or f"The scenario {os.path.basename(path)}"
        history.setup.bug = bug
        write_file("--record", record, encode_run(history))
    return parsed, outputs


@sim.command()
@click.argument("path", metavar="FILE")
@click.option("--key", "keys", multiple=True, metavar="KEY", help="Show only this key.  [default: all]")
@click.option("--output", metavar="FILE", help="Output file.  [default: FILE with the extension .html]")
def view(path: str, keys: tuple[str, ...], output: str | None) -> None:
    """Render a run file as an interactive timeline.

    The result is a single HTML file that works offline. To create a run file, pass --record to `replay` or
    `scenario`.
    """
    from sadik.study.histories.accesses import is_cut_short, read_run
    from sadik.study.timeline import page_of

    text = read_text(path)
    try:
        page = page_of(read_run(text), [os.fsencode(key) for key in keys])
    except InvalidRequest as error:
        raise click.UsageError(f"{path}: {error}") from None
    output = output or f"{os.path.splitext(path)[0]}.html"
    if os.path.realpath(output) == os.path.realpath(path):
        raise click.UsageError(f"the HTML page would overwrite {path}; give --output")
    write_file("--output", output, page.encode())
    if is_cut_short(text):
        people(stderr=True).print("The last line is truncated and was ignored.")
    print(output)


@sim.command()
@JSON_OPTION
@click.pass_context
def profiles(context: click.Context, /, as_json: bool) -> None:
    """List the fault and workload profiles."""
    from sadik.sim.profiles.catalogue import PROFILES

    document = sim_tables.profiles_document(PROFILES)
    print_result(as_json or asked_for_json(context), document, sim_tables.profiles(document))


def replay_command(seed: int, options: CampaignOptions) -> str:
    """The shell command that replays one seed of a campaign."""
    words = [PROGRAM, "sim", "replay", str(seed)]
    if options.profile != "default":
        words += ["--profile", options.profile]
    if options.nodes is not None:
        words += ["--nodes", str(options.nodes)]
    if options.operations != 100:
        words += ["--operations", str(options.operations)]
    if not options.faults:
        words.append("--no-faults")
    if options.engine != "log":
        words += ["--engine", options.engine]
    if options.hash != "blake3":
        words += ["--hash", options.hash]
    if options.placement is not None:
        words += ["--placement", options.placement.name]
        words += ["--vnodes", str(options.placement.vnodes)] if options.placement.vnodes else []
    return shlex.join(words)


def _options(world: dict[str, Any]) -> CampaignOptions:
    from sadik.hashing.address_hash import address_hash
    from sadik.members.placements import Placement
    from sadik.sim.profiles.catalogue import PROFILES
    from sadik.sim.profiles.sweep import CampaignOptions
    from sadik.sim.runtime.guest_engine import check_engine

    if world["profile"] not in PROFILES:
        raise click.UsageError(f"--profile must be one of {', '.join(PROFILES)}, not {world['profile']!r}")
    nodes_min = PROFILES[world["profile"]].nodes_min
    if world["nodes"] is not None and world["nodes"] < nodes_min:
        raise click.UsageError(f"--profile {world['profile']} needs at least {nodes_min} --nodes")
    for part, check in (("engine", check_engine), ("hash", address_hash)):
        try:
            check(world[part])
        except InvalidRequest as error:
            raise click.UsageError(f"--{part}: {error}") from None
    placement = None
    if world["placement"] is not None or world["vnodes"] is not None:
        try:
            placement = Placement.chosen(world["placement"], world["vnodes"])
        except InvalidRequest as error:
            raise click.UsageError(str(error)) from None
    return CampaignOptions(**{name: world[name] for name in _RUN_OPTIONS}, placement=placement)


def _plan(seed: int | None, plan_file: str | None, world: dict[str, Any]) -> Plan:
    from sadik.sim.profiles.drawing import draw_plan
    from sadik.sim.profiles.run_plan import decode_plan

    if (seed is None) == (plan_file is None):
        raise click.UsageError("give either a SEED or --plan")
    options = _options(world)
    if plan_file is None:
        assert seed is not None
        return draw_plan(
            seed,
            options.profile,
            nodes=options.nodes,
            operations=options.operations,
            faults=options.faults,
            placement=options.placement,
            engine=options.engine,
            hash=options.hash,
        )
    try:
        with open(plan_file, "rb") as source:
            return decode_plan(text_of(source.read()).encode())
    except OSError as error:
        raise click.UsageError(f"--plan: cannot read {plan_file}: {error.strerror}") from None
    except ValueError as error:
        raise click.UsageError(f"--plan: {plan_file} is not a valid plan: {error}") from None


def _scenario_files(paths: Sequence[str]) -> list[str]:
    files: list[str] = []
    for path in paths:
        if os.path.isdir(path):
            names = sorted(name for name in os.listdir(path) if name.endswith(".txt"))
            files += [os.path.join(path, name) for name in names]
        else:
            files.append(path)
    if not files:
        raise click.UsageError(f"no .txt files found in {', '.join(paths)}")
    return files


def _print_plan(plan: Plan) -> None:
    console = people()
    for part in sim_tables.plan(plan):
        console.print(part)
