"""The commands that inspect and change a cluster: ``sadik status``, ``members``, ``plan`` and others.

A layout change has three steps: stage the changes (``join``, ``leave``, ``replace``, ``weight``), review them
(``plan``), and ``commit`` the reviewed version. Rebalancing starts after the commit (``sadik.cli.moves``).
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

import click
from rich.console import RenderableType
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from sadik.cli import moves, top
from sadik.cli.can_stop import can_stop
from sadik.cli.output import tables
from sadik.cli.remote import Document, Remote, RemoteError
from sadik.cli.session import CliSession, RemoteCommand, people
from sadik.env.backoff import Backoff
from sadik.env.clock import SystemClock
from sadik.ids import NodeId, node_of
from sadik.plurals import counted, plural

_POLL_S: Final = 0.2
"""The polling interval of a repair, short enough for a smooth progress bar."""
_GRACE_S: Final = 10.0
"""The time that an answer may take beyond the requested wait."""
_REPAIR_PAUSES: Final = Backoff(200, 5000)
"""The pauses before partitions with unbuilt Merkle trees are compared again."""
_LINK_ROUNDS: Final = 5
"""Maximum repair retries while running nodes are not yet connected. They take about six seconds."""
_BUILD_TIMEOUT_S: Final = 300.0
"""A repair gives up if no further tree is built for this time."""
# A commit asks a majority of the nodes, and may have to wait for the timeouts of dead ones.
_COMMIT_TIMEOUT_S: Final = 60.0


@click.command(cls=RemoteCommand)
@click.pass_obj
def status(session: CliSession) -> None:
    """Show the status and statistics of one node."""
    document = session.remote.get("/v1/status")
    session.show(document, *tables.status(document))


@click.command(cls=RemoteCommand)
@click.pass_obj
def members(session: CliSession) -> None:
    """List the cluster's members and their states.

    States are as seen by the contacted node: alive, suspect (briefly unreachable), dead (unreachable for 30
    seconds) or left. A dead node remains a member until you remove it. A node with some processes down is
    suspect; --wide lists each process. Live nodes that are demoted as coordinators are listed below the
    table, with the reason.
    """
    document = session.remote.get("/v1/members")
    session.show(document, *tables.members(document, SystemClock().wall_ms(), wide=session.wide))


@click.command(cls=RemoteCommand, short_help="Diagnose cluster problems and suggest fixes.")
@click.option(
    "--redis",
    "url",
    metavar="URL",
    help="Check a Redis server for compatibility instead: redis://[USER:PASSWORD@]HOST[:PORT], or rediss:// "
    "for TLS. The password can also be set in REDISCLI_AUTH.",
)
@click.option("--without-data", is_flag=True, help="With --redis, skip the scan of the keys.")
@click.pass_obj
def doctor(session: CliSession, url: str | None, without_data: bool) -> int:
    """Diagnose cluster problems and suggest fixes.

    The contacted node examines status reports from all nodes. An error means that requests are failing now,
    and a warning that they may fail later. Exits with 1 on any error or warning.

    With --redis, check the command statistics, configuration and keys of a running Redis server for
    compatibility with Sadik. This check is read-only and needs no Sadik node. The statistics cover the time
    since Redis started or last ran CONFIG RESETSTAT, and do not include command options. Exits with 1 if
    applications use a feature that Sadik does not support, or if Redis cannot be queried.
    """
    if url is not None:
        # The import is late, because it loads the server's command table.
        from sadik.cli.transfer.redis.doctor import check_redis

        return check_redis(url, as_json=session.as_json, reads_data=not without_data)
    if without_data:
        raise click.UsageError("--without-data requires --redis")
    document = session.remote.get("/v1/overview")
    problems = document["troubles"]
    session.show({"troubles": problems}, *tables.findings(problems, len(document["nodes"])))
    return 1 if problems else 0


@click.command(cls=RemoteCommand)
@click.option(
    "--partition", type=click.IntRange(0), metavar="P", help="Show the preference list of this partition."
)
@click.option("--tokens", is_flag=True, help="List all tokens in ring order (tokens placement only).")
@click.pass_obj
def ring(session: CliSession, partition: int | None, tokens: bool) -> None:
    """Show how data is distributed across the nodes.

    "replicas" is the number of partitions a node stores, and "first" the number for which it heads the
    preference list. "share" is its fraction of all replicas, and "asked" is its target share based on
    capacity.
    """
    if tokens and partition is not None:
        raise click.UsageError("give either --partition or --tokens")
    document = session.remote.get("/v1/layout/tokens" if tokens else "/v1/layout")
    if partition is None and not tokens:
        session.show(document, *tables.ring(document))
        return
    try:
        parts = tables.tokens(document) if partition is None else tables.partition(document, partition)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    session.show(document, *parts)


@click.command(cls=RemoteCommand, short_help="Show or discard the planned layout changes.")
@click.option(
    "--revert",
    is_flag=True,
    help="Discard the planned changes. If there are none and the last commit is still copying data, revert "
    "to the previous layout. No data is lost.",
)
@click.option(
    "--force",
    is_flag=True,
    help=(
        "With --revert, end a rebalancing that is blocked by lost nodes, even without a majority. If reads "
        "have switched already, it is completed instead. Writes that unreachable nodes still acknowledge "
        "may be lost."
    ),
)
@click.option(
    "--placement",
    metavar="NAME",
    help="Plan a new placement strategy: balanced, tokens, copysets, or an installed plugin.",
)
@click.option(
    "--vnodes",
    type=click.IntRange(1),
    metavar="T",
    help="Plan for T tokens or T copysets per node.",
)
@click.pass_obj
def plan(session: CliSession, revert: bool, force: bool, placement: str | None, vnodes: int | None) -> None:
    """Show the data that the planned changes would move, and any unmet placement constraints.

    The chance of loss is the probability that the stated number of randomly failing nodes hold all replicas
    of some key.
    """
    if force and not revert:
        raise click.UsageError("--force requires --revert")
    wanted = {name: it for name, it in (("placement", placement), ("vnodes", vnodes)) if it is not None}
    if wanted:
        if revert:
            raise click.UsageError("--revert cannot be used with --placement or --vnodes")
        _stage(session, {"action": "placement", **wanted})
        return
    remote, path = session.remote, "/v1/layout/stage" + "?force=1" * force
    document = remote.delete(path) if revert else remote.get("/v1/layout/plan")
    session.show(document, *tables.plan(document))


class PlanName(click.ParamType[tuple[int, str]]):
    """The argument of ``commit``: the version of the planned layout, or the plan's whole name."""

    name = "plan"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[int, str]:
        if not re.fullmatch(r"[1-9][0-9]{0,17}(-[0-9a-f]+)?", value):
            self.fail(
                f"{value!r} is not a plan name: `sadik plan` shows the name, such as 3-5f2c1a", param, ctx
            )
        version, _, mark = value.partition("-")
        return int(version), value if mark else ""


@click.command(cls=RemoteCommand, short_help="Commit the planned changes and start rebalancing.")
@click.argument("planned", metavar="PLAN", type=PlanName())
@click.option(
    "--force",
    is_flag=True,
    help="Commit without a majority of the current layout's nodes. Writes that the unreachable nodes "
    "acknowledge before they learn of the commit may be lost, and if they commit a different layout, only "
    "one of the two survives. Also overrides the checks for nodes without enough space and for buckets that "
    "need together=true.",
)
@click.option("--wait", is_flag=True, help="Wait until rebalancing completes. Exits with 1 if it stalls.")
@click.pass_obj
def commit(session: CliSession, planned: tuple[int, str], force: bool, wait: bool) -> int:
    """Commit the planned layout changes and start rebalancing.

    PLAN is the name shown by `sadik plan`, such as 3-5f2c1a. The commit is rejected if the plan has changed
    since then; the number alone (3) commits whatever is planned now. A majority of the current layout's nodes
    must be up. Rebalancing runs in the background while the cluster serves requests, and `sadik moves` shows
    its progress.
    """
    if force:
        session.note("warning: committing without asking for a majority", style="yellow")
    version, name = planned
    request = {"version": version, "force": force} | ({"plan": name} if name else {})
    document = session.remote.post("/v1/layout/commit", request, timeout_s=_COMMIT_TIMEOUT_S)
    session.show(document, *tables.ring(document))
    return moves.follow(session, version) if wait else 0


_NODE = click.argument("node", metavar="NODE")


@click.command(cls=RemoteCommand)
@click.argument("nodes", metavar="NODE...", nargs=-1, required=True)
@click.option(
    "--capacity",
    type=click.IntRange(1),
    metavar="N",
    help="Relative capacity of each NODE. Nodes have 100 by default.",
)
@click.option("--replaces", metavar="OLD", help="Equivalent to `sadik replace OLD NODE`.")
@click.pass_obj
def join(session: CliSession, nodes: Sequence[str], capacity: int | None, replaces: str | None) -> None:
    """Plan to add each NODE to the layout."""
    if replaces is not None:
        if capacity is not None:
            raise click.UsageError("--capacity cannot be used with --replaces: NODE gets the capacity of OLD")
        if len(nodes) > 1:
            raise click.UsageError("--replaces takes only one NODE")
        _replace(session, replaces, nodes[0])
        return
    share = {"capacity": capacity} if capacity else {}
    _stage(session, *({"action": "join", "node": node} | share for node in nodes))


@click.command(cls=RemoteCommand)
@click.argument("old", metavar="OLD")
@click.argument("new", metavar="NEW")
@click.pass_obj
def replace(session: CliSession, old: str, new: str) -> None:
    """Plan to replace node OLD with node NEW.

    NEW takes over all of OLD's partitions and must already be a member. OLD may be dead, because its data can
    be copied from other replicas.
    """
    _replace(session, old, new)


def _replace(session: CliSession, old: str, new: str) -> None:
    _stage(session, {"action": "replace", "node": old, "with": new})


@click.command(cls=RemoteCommand)
@click.argument("nodes", metavar="NODE...", nargs=-1)
@click.option(
    "--final",
    is_flag=True,
    help="Permanently remove the contacted node from the cluster. Takes no NODE argument, and the node must "
    "no longer hold data.",
)
@click.pass_obj
def leave(session: CliSession, nodes: Sequence[str], final: bool) -> None:
    """Plan to decommission each NODE.

    The commit moves its data to other nodes. When rebalancing completes, run `sadik --node ITS-ADDRESS leave
    --final`. The node then exits.
    """
    if final == bool(nodes):
        raise click.UsageError("give either NODE or --final")
    if nodes:
        _stage(session, *({"action": "leave", "node": node} for node in nodes))
        return
    if session.remote.others:
        raise click.UsageError("--final applies to one node: give exactly one address in --node")
    document = session.remote.post("/v1/leave", {})
    session.show(document, *tables.members(document, SystemClock().wall_ms()))


@click.command(cls=RemoteCommand, short_help="Plan to change a node's share of the data.")
@_NODE
@click.argument("capacity", type=click.IntRange(1))
@click.pass_obj
def weight(session: CliSession, node: str, capacity: int) -> None:
    """Plan to change NODE's share of the data. CAPACITY is relative; nodes have 100 by default."""
    _stage(session, {"action": "weight", "node": node, "capacity": capacity})


@click.command(cls=RemoteCommand)
@click.argument("nodes", metavar="NODE...", nargs=-1, required=True)
@click.pass_obj
def remove(session: CliSession, nodes: Sequence[str]) -> None:
    """Permanently remove each dead NODE from the cluster.

    First take it out of the layout with `sadik leave NODE` or `sadik replace NODE NEW`, and commit. For a
    live node, use `sadik leave --final`.
    """
    document: Document = {}
    for number, node in enumerate(nodes):
        try:
            document = session.remote.post("/v1/members/remove", {"node": node})
        except RemoteError as error:
            if not number:
                raise
            detail = f"removed {', '.join(nodes[:number])}, but not {node}: {error}"
            raise RemoteError({**error.document, "detail": detail}, error.status) from None
    session.show(document, *tables.members(document, SystemClock().wall_ms()))


def _stage(session: CliSession, *changes: Document) -> None:
    """Stage changes one after another, and show the plan that they make together."""
    document: Document = {}
    for number, change in enumerate(changes):
        try:
            document = session.remote.post("/v1/layout/stage", change, timeout_s=_COMMIT_TIMEOUT_S)
        except RemoteError as error:
            if staged := ", ".join(earlier["node"] for earlier in changes[:number]):
                detail = (
                    f"the change for {staged} was planned, but the change for {change['node']} failed: "
                    f"{error}"
                )
                raise RemoteError({**error.document, "detail": detail}, error.status) from None
            raise
    session.show(document, *tables.plan(document))


_ALL = click.option("--all", "everywhere", is_flag=True, help="Run on every live node.")


@click.command(cls=RemoteCommand)
@click.option("--wait", is_flag=True, help="Wait until all currently pending hints are delivered.")
@click.option(
    "--timeout-ms",
    type=click.IntRange(1),
    default=60_000,
    metavar="MS",
    help="Timeout per node for --wait.  [default: 60000]",
)
@_ALL
@click.pass_obj
def hints(session: CliSession, wait: bool, timeout_ms: int, everywhere: bool) -> int:
    """Show the writes queued for hinted handoff.

    Lists the hints that the contacted node stores for unreachable replicas. With --wait, exits with 1 if any
    hints were dropped during the wait because they expired or were unreadable. In that case, run `sadik
    repair` to sync the missed writes.
    """
    lost = 0

    def ask(remote: Remote) -> Document:
        nonlocal lost
        document = remote.get("/v1/hints")
        if wait:
            before = _lost_hints(document)
            path, request = "/v1/hints/wait", {"timeout_ms": timeout_ms}
            document = remote.post(path, request, timeout_s=timeout_ms / 1000 + _GRACE_S)
            lost += _lost_hints(document) - before
        return document

    now_ms = SystemClock().wall_ms()
    _show_each(session, everywhere, ask, lambda document: tables.hints(document, now_ms))
    if lost:
        session.note(
            f"{counted(lost, 'hint')} dropped: run `sadik repair{' --all' * everywhere}`, which replicates "
            f"{plural(lost, 'its write', 'their writes')}",
            "yellow",
        )
    return 1 if lost else 0


def _lost_hints(document: Document) -> int:
    return int(document["expired"]) + int(document["dropped"])


@click.command(cls=RemoteCommand, short_help="Run anti-entropy repair now.")
@click.option("--partition", type=click.IntRange(0), metavar="P", help="Repair only this partition.")
@_ALL
@click.pass_obj
def repair(session: CliSession, partition: int | None, everywhere: bool) -> int:
    """Run anti-entropy now: compare the contacted node's replicas with its peers and repair differences.

    --all repairs every node. After startup a node must build its Merkle trees, and the command waits until
    they are ready. Exits with 1 if some replicas could not be compared.
    """
    running = session.all_remotes().keys() if everywhere else ()

    def ask(remote: Remote) -> Document:
        return asyncio.run(_repair(session, remote, partition, running))

    documents = _show_each(session, everywhere, ask, tables.repair)
    if partition is not None and not any(document["partitions_total"] for document in documents):
        session.note(
            f"this node has nothing to compare in partition {partition}; use --all to repair on every node",
            "yellow",
        )
        return 1
    return (
        1
        if any(document.get("errors") or document.get("partitions_unbuilt") for document in documents)
        else 0
    )


def _show_each(
    session: CliSession,
    everywhere: bool,
    ask: Callable[[Remote], Document],
    render: Callable[[Document], list[RenderableType]],
) -> list[Document]:
    """Ask one node, or all nodes, and show each answer."""
    if not everywhere:
        document = ask(session.remote.alone())
        session.show(document, *render(document))
        return [document]
    documents = []
    for name, remote in session.all_remotes().items():
        documents.append({"node": name, **ask(remote)})
        if not session.as_json:
            session.show(documents[-1], f"{name}:", *render(documents[-1]))
    if session.as_json:
        session.show({"nodes": documents})
    return documents


def _lacks_link(error: str, running: Collection[str]) -> bool:
    """Whether an error of a repair says that a running node is not connected, as just after its start."""
    node, _, reason = error.partition(": ")
    return node_of(NodeId(node)) in running and reason.endswith(("is down", "cannot be reached"))


async def _repair(
    session: CliSession, remote: Remote, partition: int | None, running: Collection[str]
) -> Document:
    """Repeat anti-entropy until all Merkle trees were compared. Returns the totals of all rounds."""
    clock = SystemClock()
    changed_ns, rounds, unbuilt_min = clock.monotonic_ns(), 1, 0
    document = await _follow(session, remote, partition)
    while True:
        if errors := document.get("errors"):
            if rounds > _LINK_ROUNDS or not all(_lacks_link(error, running) for error in errors):
                break
        elif not (unbuilt := document.get("partitions_unbuilt")):
            break
        elif not unbuilt_min or unbuilt < unbuilt_min:
            if not unbuilt_min:
                session.note(f"waiting until the Merkle trees of {counted(unbuilt, 'partition')} are built")
            changed_ns, unbuilt_min = clock.monotonic_ns(), unbuilt
        elif clock.monotonic_ns() - changed_ns > _BUILD_TIMEOUT_S * 1e9:
            break
        await asyncio.sleep(_REPAIR_PAUSES.after(rounds) / 1000)
        rounds += 1
        before, document = document, await _follow(session, remote, partition)
        for name in ("keys_compared", "keys_repaired", "bytes"):
            document[name] += before[name]
    return document


async def _follow(session: CliSession, remote: Remote, partition: int | None) -> Document:
    """Start one round of anti-entropy on a node, and show a progress bar until it ends."""
    # Nothing else runs on this event loop, so the HTTP requests may block it.
    document = remote.post("/v1/repair", {"partition": partition})
    columns: list[Any] = [TextColumn("comparing"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn()]
    columns.append(TextColumn("keys repaired: {task.fields[repaired]}"))
    console = people(stderr=True)
    hidden = session.as_json or not console.is_terminal
    with Progress(*columns, console=console, transient=True, disable=hidden) as progress:
        task = progress.add_task("", total=None, repaired=0)
        while True:
            progress.update(
                task,
                total=document["partitions_total"] or None,
                completed=document["partitions_done"],
                repaired=document["keys_repaired"],
            )
            if not document["running"]:
                return document
            await asyncio.sleep(_POLL_S)
            document = remote.get("/v1/repair")


COMMANDS: Final[tuple[click.Command, ...]] = (
    *(
        status,
        members,
        doctor,
        top.top,
        can_stop,
        ring,
        join,
        leave,
        replace,
        weight,
        plan,
        commit,
        moves.moves,
        remove,
        hints,
        repair,
    ),
)
