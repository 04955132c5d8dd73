"""The output of ``sadik sim``: campaigns, runs and plans as JSON documents and as tables.

A plan lists the cluster, faults and client steps of one run. A campaign runs the plans of many seeds.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, assert_never

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from sadik.cli.output.tables import table
from sadik.plurals import counted

if TYPE_CHECKING:
    from sadik.sim.checkers import Violation
    from sadik.sim.profiles.catalogue import Profile
    from sadik.sim.profiles.run import Result
    from sadik.sim.profiles.run_plan import Plan, Rearrangement
    from sadik.sim.profiles.sweep import CampaignOptions, CampaignSummary

_FAULT: Final = "fault "
"""The prefix of faults among the counts of a run."""
_STEPS_SHOWN: Final = 40

Document = dict[str, Any]


# Campaigns.


def campaign_document(
    summary: CampaignSummary,
    options: CampaignOptions,
    *,
    first_seed: int,
    jobs: int,
    elapsed_s: float,
    coverage: bool,
    passed: bool,
) -> Document:
    """The results of a campaign as a JSON document.

    Args:
        elapsed_s, coverage: The real time taken, and whether an unreached rare state fails the campaign.
    """
    from sadik.sim.records.sometimes import RARE

    invariants: dict[str, Document] = {}
    for result in summary.failed:
        for violation in result.violations:
            known = invariants.setdefault(violation.invariant, {"violations": 0, "seeds": []})
            known["violations"] += 1
            if result.seed not in known["seeds"]:
                known["seeds"].append(result.seed)
    return {
        "passed": passed,
        "profile": options.profile,
        "nodes": options.nodes,
        "operations_asked": options.operations,
        "faults_on": options.faults,
        "first_seed": first_seed,
        "jobs": jobs,
        "seeds": summary.seeds,
        "operations": summary.operations,
        "virtual_s": round(summary.virtual_s, 3),
        "cpu_s": round(summary.cpu_s, 3),
        "elapsed_s": round(elapsed_s, 3),
        "seeds_per_minute": round(60 * summary.seeds / elapsed_s, 1) if elapsed_s else 0.0,
        "seeds_per_minute_and_core": round(60 * summary.seeds / summary.cpu_s, 1) if summary.cpu_s else 0.0,
        "checked_twice": summary.checked,
        "mismatches": summary.mismatches,
        "invariants": dict(sorted(invariants.items())),
        "failed": [result_document(result) for result in summary.failed],
        "faults": {
            name.removeprefix(_FAULT): count
            for name, count in sorted(summary.counts.items())
            if name.startswith(_FAULT)
        },
        "sometimes": {name: summary.counts[name] for name in RARE},
        "missing": summary.missing,
        "coverage_decides": coverage,
    }


def campaign(document: Document) -> list[RenderableType]:
    """The results of a campaign as tables."""
    parts: list[RenderableType] = []
    counts = Table.grid(padding=(0, 4), expand=False)
    counts.add_row(_faults(document), _rare_states(document))
    parts += [counts, Text()]
    if document["failed"]:
        parts += [_invariants(document), Text()]
    if document["mismatches"]:
        seeds = ", ".join(map(str, document["mismatches"]))
        parts += [Text(f"not deterministic, a second run differed: seeds {seeds}", style="red"), Text()]
    parts += [_statistics(document), Text(), _conclusion(document)]
    if document["failed"]:
        parts.append(Text(f"  {document['failed'][0]['replay']}"))
    return parts


def _statistics(document: Document) -> RenderableType:
    rows = Table.grid(padding=(0, 2))
    rows.add_column(style="dim", no_wrap=True)
    rows.add_column(overflow="fold")
    nodes = f", {counted(document['nodes'], 'node')}" if document["nodes"] else ""
    quiet = "" if document["faults_on"] else ", no faults"
    rows.add_row("profile", f"{document['profile']}{nodes}{quiet}")
    again = f"; {document['checked_twice']:,} ran twice" if document["checked_twice"] else ""
    rows.add_row("seeds", f"{document['seeds']:,} (from {document['first_seed']} on{again})")
    rows.add_row("operations", f"{document['operations']:,}")
    throttle = document["virtual_s"] / document["cpu_s"] if document["cpu_s"] else 0.0
    rows.add_row("virtual time", f"{document['virtual_s']:,.0f} s, {throttle:.1f} times as fast as real time")
    speed = f"{counted(round(document['seeds_per_minute']), 'seed')} per minute"
    if document["jobs"] > 1:
        per_core = document["seeds_per_minute_and_core"]
        speed += f" in {document['jobs']} processes, {per_core:,.0f} per minute per core"
    rows.add_row("speed", speed)
    return rows


def _faults(document: Document) -> RenderableType:
    rows = table("fault")
    rows.add_column("times", justify="right")
    for kind, count in document["faults"].items():
        rows.add_row(kind.replace("_", " "), f"{count:,}")
    if not document["faults"]:
        rows.add_row(Text("none", style="dim"), "")
    return rows


def _rare_states(document: Document) -> RenderableType:
    """A table of rare states. An unreached state is red if it fails the campaign."""
    rows = table("reached")
    rows.add_column("times", justify="right")
    for name, count in document["sometimes"].items():
        style = "" if count else ("red" if document["coverage_decides"] else "yellow")
        rows.add_row(Text(name, style=style), Text(f"{count:,}" if count else "never", style=style))
    return rows


def _invariants(document: Document) -> RenderableType:
    rows = table("broken")
    for name in ("times", "seeds"):
        rows.add_column(name, justify="right")
    rows.add_column("first seeds")
    for name, broken in document["invariants"].items():
        seeds = ", ".join(map(str, broken["seeds"][:8])) + (", ..." if len(broken["seeds"]) > 8 else "")
        rows.add_row(
            Text(name, style="red"), f"{broken['violations']:,}", f"{len(broken['seeds']):,}", Text(seeds)
        )
    return rows


def _conclusion(document: Document) -> Text:
    if document["failed"]:
        count = len(document["failed"])
        return Text(
            f"{counted(count, 'seed')} of {document['seeds']:,} failed; to replay the first:", style="red"
        )
    if document["mismatches"]:
        return Text("no violation, but the simulation is not deterministic", style="red")
    missing = ", ".join(document["missing"])
    if missing and document["coverage_decides"]:
        return Text(f"no violation, but these rare states were never reached: {missing}", style="red")
    return Text("no violation", style="green")


# One run.


def result_document(result: Result) -> Document:
    """The result of one run as a JSON document."""
    return {
        "seed": result.seed,
        "profile": result.profile,
        "hash": result.hash,
        "events": result.events,
        "operations": result.operations,
        "virtual_s": round(result.virtual_s, 6),
        "cpu_s": round(result.cpu_s, 3),
        "counts": dict(sorted(result.counts.items())),
        "violations": [
            {
                "invariant": violation.invariant,
                "text": violation.text,
                "operations": list(violation.operations),
                "key": violation.key.decode("utf-8", "backslashreplace"),
            }
            for violation in result.violations
        ],
    }


def failure(result: Result, command: str) -> list[RenderableType]:
    """A short report on a failed seed, with the command that replays it."""
    head = Text(f"seed {result.seed} failed", style="red")
    parts: list[RenderableType] = [head]
    parts += [_violation(violation) for violation in result.violations[:3]]
    if len(result.violations) > 3:
        parts.append(Text(f"  and {len(result.violations) - 3:,} more"))
    parts.append(Text(f"  {command}", style="dim"))
    return [Group(*parts)]


def verdict(result: Result) -> list[RenderableType]:
    """The summary at the end of a replayed run."""
    rows = Table.grid(padding=(0, 2))
    rows.add_column(style="dim", no_wrap=True)
    rows.add_column(overflow="fold")
    rows.add_row("seed", f"{result.seed} of profile {result.profile}")
    rows.add_row("operations", f"{result.operations:,}, in {result.virtual_s:.3f} virtual seconds")
    rows.add_row("events", f"{result.events:,}, hash {result.hash}")
    reached = ", ".join(f"{name} {count}" for name, count in sorted(result.counts.items()))
    rows.add_row("reached", reached or "nothing rare")
    parts: list[RenderableType] = [Text(), rows, Text()]
    if result.clean:
        return [*parts, Text("no violation", style="green")]
    return [*parts, *map(_violation, result.violations)]


def _violation(violation: Violation) -> RenderableType:
    rows = Table.grid(padding=(0, 1))
    rows.add_column(style="red", no_wrap=True)
    rows.add_column(overflow="fold")
    rows.add_row(f"  {violation.invariant}", Text(violation.text))
    return rows


_DISK: Final = ("disk",)
_NOISE: Final = ("connect",)
_NOISY_FRAMES: Final = ("CHALLENGE", "HELLO", "WELCOME", "REFUSE", "PING", "PONG", "GOSSIP", "EXCHANGE")
_NOISY_WORDS: Final = ("HELLO 3", "server redis")


def hidden_kinds(*, disk: bool, noise: bool) -> tuple[str, ...]:
    """Kinds of lines of a trace that are not shown."""
    return (*(() if disk else _DISK), *(() if noise else _NOISE))


def visible_part(line: str, hidden: tuple[str, ...]) -> str:
    """A trace line without routine frames such as pings; empty if none is left, or its kind is hidden."""
    kind, _, text = line[12:].partition(" ")
    if kind in hidden:
        return ""
    if kind != "send" or "connect" not in hidden:
        return line
    sent, routine = text.lstrip().partition("  ")[2], (*_NOISY_FRAMES, *_NOISY_WORDS)
    kept = [part for part in sent.split(" + ") if not (part.startswith(routine) or part.endswith(" bytes"))]
    return line.removesuffix(sent) + " + ".join(kept) if kept else ""


# Plans.


def plan(run_plan: Plan) -> list[RenderableType]:
    """A plan as tables: its sizes, and its faults in order."""
    shape, links = run_plan.shape, run_plan.weather
    rows = Table.grid(padding=(0, 2))
    rows.add_column(style="dim", no_wrap=True)
    rows.add_column(overflow="fold")
    zones = f" in {counted(shape.zones, 'zone')}" if shape.zones else ""
    rows.add_row("seed", f"{run_plan.seed} of profile {run_plan.profile}")
    rows.add_row("cluster", f"{counted(shape.nodes, 'node')}{zones}, sync {shape.sync}")
    if shape.engine != "log":
        rows.add_row("engine", shape.engine)
    if shape.hash != "blake3":
        rows.add_row("hash", shape.hash)
    if shape.placement != "balanced":
        rows.add_row("placement", _placement(shape.placement, shape.vnodes))
    rows.add_row(
        "clients", f"{run_plan.clients}, {counted(len(run_plan.steps), 'step')} in {run_plan.horizon_s:g} s"
    )
    if shape.exact_n:
        rows.add_row(
            "exact", f"{counted(shape.exact_n, 'replica')}, {counted(len(run_plan.exact_steps), 'step')}"
        )
    rows.add_row("network", f"{1000 * links.latency_s:g} ms, {links.bytes_per_s / 1e6:g} MB/s on average")
    return [rows, *_fault_tables(run_plan)]


def _fault_tables(run_plan: Plan) -> Iterator[RenderableType]:
    """A table of the faults, and one of the changes of the layout, where there are any."""
    if run_plan.disturbances:
        yield from (Text(), _disturbances(run_plan))
    if run_plan.rearrangements:
        yield from (Text(), _layout_changes(run_plan))


def _layout_changes(run_plan: Plan) -> RenderableType:
    rows = table("layout")
    rows.add_column("at s", justify="right")
    rows.add_column("asked")
    for change in run_plan.rearrangements:
        staged = "" if change.commits else ", with the next change"
        rows.add_row(
            _change(run_plan, change) + staged, f"{change.at_s:.3f}", run_plan.shape.names[change.asked]
        )
    return rows


def _change(run_plan: Plan, change: Rearrangement) -> str:
    names = (*run_plan.shape.names, "")
    node, other = names[change.node], names[change.other]
    capacity = f" with capacity {change.capacity}" if change.capacity else ""
    match change.action:
        case "join":
            return f"{node} joins{capacity}"
        case "leave":
            return f"{node} leaves"
        case "weight":
            return f"{node} stays{capacity}"
        case "replace":
            return f"{other} replaces {node}"
        case "revert":
            return "the change is reverted"
        case "resize":
            return f"the strongly consistent bucket gets {counted(change.copies, 'replica')}"
        case "placement":
            return f"the placement becomes {_placement(change.placement, change.vnodes)}"
    assert_never(change.action)


def _placement(name: str, vnodes: int) -> str:
    return f"{name} with {counted(vnodes, 'vnode')}" if vnodes else name


def _disturbances(run_plan: Plan) -> RenderableType:
    from sadik.sim.records.words import fault_words

    rows = table("fault")
    for name in ("at s", "lasts s"):
        rows.add_column(name, justify="right")
    rows.add_column("what happens")
    names = run_plan.shape.names
    for fault in run_plan.disturbances:
        nodes, others = ([names[number] for number in some] for some in (fault.nodes, fault.others))
        words = fault_words(fault.kind, nodes, others, str(fault.amount))
        rows.add_row(fault.kind.replace("_", " "), f"{fault.at_s:.3f}", f"{fault.lasts_s:.3f}", words)
    return rows


def shrunk_document(before: Plan, after: Plan, result: Result, *, runs: int, path: str) -> Document:
    """The result of shrinking a plan, as a JSON document."""
    return {
        "runs": runs,
        "before": _sizes(before),
        "after": _sizes(after),
        "plan": path,
        "result": result_document(result),
    }


def _sizes(run_plan: Plan) -> Document:
    return {
        "faults": len(run_plan.disturbances),
        "layout changes": len(run_plan.rearrangements),
        "nodes": len(run_plan.shape.names),
        "steps": len(run_plan.steps) + len(run_plan.exact_steps),
    }


def shrunk(before: Plan, after: Plan, result: Result, command: str) -> list[RenderableType]:
    """The result of shrinking a plan as tables, with the remaining faults and steps."""
    sizes = table("")
    for name in ("before", "now"):
        sizes.add_column(name, justify="right")
    was, now = _sizes(before), _sizes(after)
    for name in was:
        sizes.add_row(name, str(was[name]), str(now[name]))
    parts: list[RenderableType] = [sizes, Text()]
    parts += [*_fault_tables(after), Text(), _steps(after), Text()]
    if after.exact_steps:
        parts += [_strong_steps(after), Text()]
    parts += [_violation(violation) for violation in result.violations]
    return [*parts, Text(), Text("To replay it with all messages:"), Text(f"  {command}")]


def _steps(run_plan: Plan) -> RenderableType:
    rows = table("client", "asks", "step", "keys")
    rows.add_column("after s", justify="right")
    for step in run_plan.steps[:_STEPS_SHOWN]:
        keys = " ".join(f"k{key}" for key in step.keys)
        rows.add_row(
            str(step.client), run_plan.shape.names[step.node], step.verb, keys, f"{step.pause_s:.3f}"
        )
    if len(run_plan.steps) > _STEPS_SHOWN:
        rows.add_row("...", "", f"and {len(run_plan.steps) - _STEPS_SHOWN} more", "", "")
    return rows


def _strong_steps(run_plan: Plan) -> RenderableType:
    rows = table("strong client", "node", "sent as", "commands")
    rows.add_column("at s", justify="right")
    for step in run_plan.exact_steps[:_STEPS_SHOWN]:
        commands = Text("; ".join(step.commands))
        rows.add_row(
            str(step.client), run_plan.shape.names[step.node], step.way, commands, f"{step.at_s:.3f}"
        )
    if len(run_plan.exact_steps) > _STEPS_SHOWN:
        rows.add_row("...", "", f"and {len(run_plan.exact_steps) - _STEPS_SHOWN} more", "", "")
    return rows


def profiles_document(known: Mapping[str, Profile]) -> list[Document]:
    """The nodes, faults and workloads of each profile, as a JSON document."""
    return [
        {
            "profile": name,
            "nodes": profile.shape.nodes,
            "faults": list(profile.faults),
            "workloads": list(profile.workloads),
            "sync": sorted(set(profile.sync)),
        }
        for name, profile in known.items()
    ]


def profiles(document: list[Document]) -> list[RenderableType]:
    """The profiles as a table."""
    rows = table("profile")
    rows.add_column("nodes", justify="right")
    for name in ("faults", "workloads"):
        rows.add_column(name, overflow="fold")
    for profile in document:
        rows.add_row(
            profile["profile"], str(profile["nodes"]), _words(profile["faults"]), _words(profile["workloads"])
        )
    return [rows]


def scenarios(document: list[Document]) -> list[RenderableType]:
    """A table of played scenarios, with a diff for each unexpected output."""
    rows = table("scenario")
    rows.add_column("commands", justify="right")
    rows.add_column("")
    parts: list[RenderableType] = []
    for scenario in document:
        words = ("updated", "yellow") if scenario["updated"] else ("as expected", "green")
        if scenario["difference"] and not scenario["updated"]:
            words = ("different", "red")
            parts += [Text(scenario["scenario"], style="bold"), *_diff(scenario["difference"]), Text()]
        rows.add_row(scenario["scenario"], str(scenario["commands"]), Text(words[0], style=words[1]))
    return [*parts, rows]


def _diff(difference: str) -> Iterator[Text]:
    styles = {"-": "red", "+": "green", "@": "cyan"}
    for line in difference.splitlines():
        yield Text(line, style=styles.get(line[:1], ""))


def _words(names: list[str]) -> str:
    return ", ".join(_spaced(names)) or "none"


def _spaced(names: list[str]) -> Iterator[str]:
    return (name.replace("_", " ") for name in names)
