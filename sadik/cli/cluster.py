"""The commands that inspect and change a cluster: ``sadik status``, ``members``, ``plan`` and others.

The layout changes in three steps: plan changes (``join``, ``leave``, ``replace``, ``weight``), look at
them (``plan``), and ``commit`` the version that was looked at. Data moves after the commit
(``sadik.cli.moves``).
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Sequence
from typing import Any, Final
from urllib.parse import urlencode

import click
from rich.console import RenderableType
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from sadik.cli import moves, tables, top
from sadik.cli.remote import Document, Remote, RemoteError
from sadik.cli.session import CliSession, RemoteCommand, people
from sadik.env.backoff import Backoff
from sadik.env.clock import SystemClock
from sadik.plurals import counted, plural

_POLL_S: Final = 0.2
"""The polling interval of a repair, short enough for a smooth progress bar."""
_GRACE_S: Final = 10.0
"""The time that an answer may take beyond the requested wait."""
_REPAIR_PAUSES: Final = Backoff(200, 5000)
"""The pauses before partitions with unbuilt Merkle trees are compared again."""
_BUILD_PATIENCE_S: Final = 300.0
"""A repair gives up if no further tree is built for this time."""
# A commit asks a majority of the nodes, and may have to wait for the timeouts of dead ones.
_COMMIT_TIMEOUT_S: Final = 60.0


@click.command(cls=RemoteCommand)
@click.pass_obj
def status(session: CliSession) -> None:
    """Figures of one node."""
    document = session.remote.get("/v1/status")
    session.show(document, *tables.status(document))


@click.command(cls=RemoteCommand)
@click.pass_obj
def members(session: CliSession) -> None:
    """The members of the cluster, and which of them are up.

    The state says whether the asked node reaches a member: alive, suspect (silent for a moment), dead (silent
    for 30 seconds) or left. A dead node stays a member until you remove it. A node that lacks some of its
    processes is suspect, and --wide shows each process. A line below the table names each node that is up
    and passed over as a coordinator, with the reason.
    """
    document = session.remote.get("/v1/members")
    session.show(document, *tables.members(document, SystemClock().wall_ms(), wide=session.wide))


@click.command(cls=RemoteCommand, short_help="What is wrong with the cluster, and what to do.")
@click.option(
    "--redis",
    "url",
    metavar="URL",
    help="Check a Redis instead: redis://[USER:PASSWORD@]HOST[:PORT], or rediss:// for TLS. REDISCLI_AUTH "
    "may hold the password.",
)
@click.option("--without-data", is_flag=True, help="With --redis: do not read the keys.")
@click.pass_obj
def doctor(session: CliSession, url: str | None, without_data: bool) -> int:
    """What is wrong with the cluster, and what to do about it.

    An error makes requests fail now. A warning may make them fail later. The exit code is 1 if there is
    either. The asked node looks at the reports of all nodes.

    With --redis, the command compares the statistics, settings and keys of a running Redis with Sadik. It
    changes nothing, and needs no Sadik node. The statistics begin at the start of Redis or at its last CONFIG
    RESETSTAT, and do not show the options of commands. The exit code is 1 if Sadik lacks something that
    applications use, or if Redis cannot be asked.
    """
    if url is not None:
        # The import is late, because it loads the server's command table.
        from sadik.cli.redis.doctor import check_redis

        return check_redis(url, as_json=session.as_json, reads_data=not without_data)
    if without_data:
        raise click.UsageError("--without-data goes only with --redis")
    document = session.remote.get("/v1/overview")
    found = document["troubles"]
    session.show({"troubles": found}, *tables.troubles(found, len(document["nodes"])))
    return 1 if found else 0


@click.command(cls=RemoteCommand, short_help="Whether a node may be stopped now.")
@click.argument("node", metavar="NODE")
@click.pass_obj
def can_stop(session: CliSession, node: str) -> None:
    """Whether every bucket keeps its quorums if NODE stops now.

    Nodes that are down, or that are still getting the writes that they missed, do not count. Nor do replicas
    whose data is still moving. If NODE must not stop, the command says why, and the exit code is 1.
    """
    document = session.remote.get(f"/v1/can-stop?{urlencode({'node': node})}")
    session.show(document, f"{node} can be stopped")


@click.command(cls=RemoteCommand)
@click.option(
    "--partition", type=click.IntRange(0), metavar="P", help="Show the nodes of this partition, in order."
)
@click.option("--tokens", is_flag=True, help="List all tokens clockwise, if the placement is tokens.")
@click.pass_obj
def ring(session: CliSession, partition: int | None, tokens: bool) -> None:
    """How much of the data each node holds.

    "replicas" counts the partitions that a node has a copy of, and "first" those for which it is the first
    choice. "share" is its part of all copies, and "asked" the part that its capacity asks for.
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


@click.command(cls=RemoteCommand, short_help="Show the planned changes, or drop them.")
@click.option(
    "--revert",
    is_flag=True,
    help="Drop the planned changes. If there are none, and the last commit is still copying data, return to "
    "the layout before it. Nothing is lost.",
)
@click.option(
    "--placement",
    metavar="NAME",
    help="Plan to change the placement: balanced, tokens, copysets, or one that a package has added.",
)
@click.option(
    "--vnodes",
    type=click.IntRange(1),
    metavar="T",
    help="Plan to give each node T tokens, or to put it into T copysets.",
)
@click.pass_obj
def plan(session: CliSession, revert: bool, placement: str | None, vnodes: int | None) -> None:
    """Show what the planned changes would move, and which wishes cannot be met.

    The chance of loss says how often some nodes, chosen at random, hold all copies of some key.
    """
    wanted = {name: it for name, it in (("placement", placement), ("vnodes", vnodes)) if it is not None}
    if wanted:
        if revert:
            raise click.UsageError("--revert does not go with --placement or --vnodes")
        _stage(session, {"action": "placement", **wanted})
        return
    remote = session.remote
    document = remote.delete("/v1/layout/stage") if revert else remote.get("/v1/layout/plan")
    session.show(document, *tables.plan(document))


class PlanName(click.ParamType[tuple[int, str]]):
    """The argument of ``commit``: the version of the planned layout, or the plan's whole name."""

    name = "plan"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[int, str]:
        if not re.fullmatch(r"[1-9][0-9]{0,17}(-[0-9a-f]+)?", value):
            self.fail(f"{value!r} is no plan: `sadik plan` shows its name, such as 3-5f2c1a", param, ctx)
        version, _, mark = value.partition("-")
        return int(version), value if mark else ""


@click.command(cls=RemoteCommand, short_help="Carry out the plan.")
@click.argument("planned", metavar="PLAN", type=PlanName())
@click.option(
    "--force",
    is_flag=True,
    help="Commit without a majority of the nodes in the current layout. Writes that the missing nodes "
    "acknowledge before they hear of it may be lost. If they commit another layout, one of the two wins. "
    "Also commit if a node seems to have no room for its new data, or if a bucket needs together=true.",
)
@click.option(
    "--wait", is_flag=True, help="Return when all data has moved. The exit code is 1 if the move stops."
)
@click.pass_obj
def commit(session: CliSession, planned: tuple[int, str], force: bool, wait: bool) -> int:
    """Carry out the plan. PLAN is the name that `sadik plan` shows, such as 3-5f2c1a.

    If somebody has changed the plan since, the command refuses. The number alone, 3, commits the plan as it
    is now. A majority of the nodes in the current layout must be up. The data moves afterwards, while clients
    read and write, and `sadik moves` shows how far it is.
    """
    if force:
        session.note("warning: committing without asking for a majority", style="yellow")
    version, name = planned
    order = {"version": version, "force": force} | ({"plan": name} if name else {})
    document = session.remote.post("/v1/layout/commit", order, timeout_s=_COMMIT_TIMEOUT_S)
    session.show(document, *tables.ring(document))
    return moves.follow(session, version) if wait else 0


_NODE = click.argument("node", metavar="NODE")


@click.command(cls=RemoteCommand)
@click.argument("nodes", metavar="NODE...", nargs=-1, required=True)
@click.option(
    "--capacity",
    type=click.IntRange(1),
    metavar="N",
    help="Capacity of each NODE. Others have 100 by default.",
)
@click.option("--replaces", metavar="OLD", help="The same as `sadik replace OLD NODE`.")
@click.pass_obj
def join(session: CliSession, nodes: Sequence[str], capacity: int | None, replaces: str | None) -> None:
    """Plan to give each NODE a share of the data."""
    if replaces is not None:
        if capacity is not None:
            raise click.UsageError("--capacity does not go with --replaces: NODE gets the capacity of OLD")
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
    """Plan to give all data of the node OLD to the node NEW.

    OLD may be dead, because other replicas have its data. NEW must be a member already.
    """
    _replace(session, old, new)


def _replace(session: CliSession, old: str, new: str) -> None:
    _stage(session, {"action": "replace", "node": old, "with": new})


@click.command(cls=RemoteCommand)
@click.argument("nodes", metavar="NODE...", nargs=-1)
@click.option(
    "--final",
    is_flag=True,
    help="Without NODE: end the membership of the asked node for good. It must hold no data any more.",
)
@click.pass_obj
def leave(session: CliSession, nodes: Sequence[str], final: bool) -> None:
    """Plan to take all data from each NODE.

    When the data has moved, run `sadik --node ITS-ADDRESS leave --final`, then stop the process.
    """
    if final == bool(nodes):
        raise click.UsageError("give either NODE or --final")
    if nodes:
        _stage(session, *({"action": "leave", "node": node} for node in nodes))
        return
    if session.remote.others:
        raise click.UsageError("--final is for one node: name it alone with --node")
    document = session.remote.post("/v1/leave", {})
    session.show(document, *tables.members(document, SystemClock().wall_ms()))


@click.command(cls=RemoteCommand, short_help="Plan to give NODE more or less data.")
@_NODE
@click.argument("capacity", type=click.IntRange(1))
@click.pass_obj
def weight(session: CliSession, node: str, capacity: int) -> None:
    """Plan to give NODE more or less data. Other nodes have a CAPACITY of 100 by default."""
    _stage(session, {"action": "weight", "node": node, "capacity": capacity})


@click.command(cls=RemoteCommand)
@_NODE
@click.pass_obj
def remove(session: CliSession, node: str) -> None:
    """End the membership of a dead NODE that will not come back.

    First take it out of the layout, with `sadik leave NODE` or `sadik replace NODE NEW`, and a commit. For a
    node that is up, use `sadik leave --final`.
    """
    document = session.remote.post("/v1/members/remove", {"node": node})
    session.show(document, *tables.members(document, SystemClock().wall_ms()))


def _stage(session: CliSession, *changes: Document) -> None:
    """Stage changes one after another, and show the plan that they make together."""
    document: Document = {}
    for number, change in enumerate(changes):
        try:
            document = session.remote.post("/v1/layout/stage", change, timeout_s=_COMMIT_TIMEOUT_S)
        except RemoteError as error:
            if staged := ", ".join(one["node"] for one in changes[:number]):
                detail = f"the change of {staged} is planned, but not that of {change['node']}: {error}"
                raise RemoteError({**error.document, "detail": detail}, error.status) from None
            raise
    session.show(document, *tables.plan(document))


_ALL = click.option("--all", "everywhere", is_flag=True, help="Ask every live node, not only one.")


@click.command(cls=RemoteCommand)
@click.option("--wait", is_flag=True, help="Return when all present hints are delivered.")
@click.option(
    "--timeout-ms",
    type=click.IntRange(1),
    default=60_000,
    metavar="MS",
    help="How long --wait waits for each node.  [default: 60000]",
)
@_ALL
@click.pass_obj
def hints(session: CliSession, wait: bool, timeout_ms: int, everywhere: bool) -> int:
    """Writes that the asked node keeps for nodes that are down.

    With --wait the exit code is 1 if some hints were dropped meanwhile, because they were too old or
    unreadable. Then run `sadik repair`, which brings their writes.
    """
    lost = 0

    def ask(remote: Remote) -> Document:
        nonlocal lost
        document = remote.get("/v1/hints")
        if wait:
            before = _lost_hints(document)
            path, question = "/v1/hints/wait", {"timeout_ms": timeout_ms}
            document = remote.post(path, question, timeout_s=timeout_ms / 1000 + _GRACE_S)
            lost += _lost_hints(document) - before
        return document

    now_ms = SystemClock().wall_ms()
    _show_each(session, everywhere, ask, lambda document: tables.hints(document, now_ms))
    if lost:
        session.note(
            f"{counted(lost, 'hint')} dropped: run `sadik repair`, which brings "
            f"{plural(lost, 'its write', 'their writes')}",
            "yellow",
        )
    return 1 if lost else 0


def _lost_hints(document: Document) -> int:
    return int(document["expired"]) + int(document["dropped"])


@click.command(cls=RemoteCommand, short_help="Compare replicas now, and repair differences.")
@click.option("--partition", type=click.IntRange(0), metavar="P", help="Compare only this partition.")
@_ALL
@click.pass_obj
def repair(session: CliSession, partition: int | None, everywhere: bool) -> int:
    """Compare the replicas of the asked node with those of the others now, and repair differences.

    --all compares the replicas of all nodes. After its start a node must read all of its keys before it can
    compare them; the command waits for that. The exit code is 1 if some replicas could not be compared.
    """
    documents = _show_each(
        session, everywhere, lambda remote: asyncio.run(_repair(session, remote, partition)), tables.repair
    )
    if partition is not None and not any(document["partitions_total"] for document in documents):
        session.note(
            f"this node has nothing to compare in partition {partition}; --all asks every node", "yellow"
        )
        return 1
    return 1 if any(one.get("errors") or one.get("partitions_unbuilt") for one in documents) else 0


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
    for name, remote in session.everybody().items():
        documents.append({"node": name, **ask(remote)})
        if not session.as_json:
            session.show(documents[-1], f"{name}:", *render(documents[-1]))
    if session.as_json:
        session.show({"nodes": documents})
    return documents


async def _repair(session: CliSession, remote: Remote, partition: int | None) -> Document:
    """Run rounds of repair until all Merkle trees were compared, and return the sums."""
    clock = SystemClock()
    changed_ns, rounds, least = clock.monotonic_ns(), 1, 0
    document = await _follow(session, remote, partition)
    while (unbuilt := document.get("partitions_unbuilt")) and not document.get("errors"):
        if not least:
            session.note(f"waiting until the trees of {counted(unbuilt, 'partition')} are built")
        if not least or unbuilt < least:
            changed_ns, least = clock.monotonic_ns(), unbuilt
        elif clock.monotonic_ns() - changed_ns > _BUILD_PATIENCE_S * 1e9:
            break
        await asyncio.sleep(_REPAIR_PAUSES.after(rounds) / 1000)
        rounds += 1
        before, document = document, await _follow(session, remote, partition)
        for name in ("keys_compared", "keys_repaired", "bytes"):
            document[name] += before[name]
    return document


async def _follow(session: CliSession, remote: Remote, partition: int | None) -> Document:
    # Nothing else runs on this loop, so asking may block it.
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
