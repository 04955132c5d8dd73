"""``sadik moves``: shows the progress of rebalancing, and optionally waits until it completes.

The nodes do the rebalancing, so it continues if this program exits.
"""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from typing import Final

import click
from rich.console import Group
from rich.live import Live

from sadik.cli.options import parse
from sadik.cli.output import tables
from sadik.cli.remote import Document, RemoteError
from sadik.cli.session import CliSession, RemoteCommand, people
from sadik.config import SETTINGS
from sadik.env.clock import SystemClock
from sadik.errors import InvalidRequest

_POLL_S: Final = 1.0
"""The polling interval. Each poll asks all nodes."""
_LINE_S: Final = 60.0
"""The interval between progress lines if the output is no terminal."""
_TIMEOUT_S: Final = 300.0
"""The wait ends after this long without progress. A machine restarts in less time."""

_STALL_S: Final = 10.0
"""The reason for a stall is shown after this time without progress."""


def _rate(context: click.Context, parameter: click.Parameter, text: str | None) -> int | None:
    if text is None:
        return None
    option = SETTINGS["move_rate_max"]
    try:
        rate = parse(option, text)
        option.check(rate)
    except InvalidRequest as error:
        raise click.UsageError(f"--rate-max {error}", context) from None
    assert isinstance(rate, int)
    return rate


@click.command(cls=RemoteCommand)
@click.option("--watch", is_flag=True, help="Keep showing progress until rebalancing completes.")
@click.option(
    "--rate-max",
    callback=_rate,
    metavar="BYTES",
    help="Limit the bytes per second that each node sends and receives, such as 50MiB; 0 means unlimited. A "
    "restarted node reverts to its --move-rate-max.",
)
@click.pass_obj
def moves(session: CliSession, watch: bool, rate_max: int | None) -> int:
    """Show the progress of rebalancing.

    Bucket conversions, node rebuilds, repairs and Merkle tree builds are also listed.

    "surplus" counts partitions that a node still stores but is no longer assigned. The node deletes them once
    their new replicas are complete.
    """
    remote = session.remote
    if rate_max is not None:
        remote.post("/v1/moves", {"bytes_per_second_max": rate_max})
    code = follow(session) if watch else 0
    document = remote.get("/v1/moves")
    session.show(document, *tables.moves(document))
    return code


def follow(session: CliSession, version: int | None = None) -> int:
    """Show rebalancing progress until it ends. Returns the exit code: 1 if the wait was given up.

    Args:
        version: The layout version to wait for; None for any rebalancing.
    """
    try:
        return asyncio.run(_follow(session, version))
    except KeyboardInterrupt:
        session.note("rebalancing continues; monitor it with `sadik moves --watch`")
        raise


async def _follow(session: CliSession, version: int | None) -> int:
    # Nothing else runs on this event loop, so the HTTP requests may block it.
    clock = SystemClock()
    console = people(stderr=True)
    live = None
    if console.is_terminal and not session.as_json:
        live = Live(console=console, auto_refresh=False, transient=True)
    document = session.remote.get("/v1/moves")
    reason, reported_reason = document["waits_for"], ""
    changed_ns = reported_ns = clock.monotonic_ns()
    with live or nullcontext():
        while document["running"] and version in (None, document["version"]):
            now_ns = clock.monotonic_ns()
            if now_ns - changed_ns > _TIMEOUT_S * 1e9:
                why = reason or "no node reports a reason"
                session.note(
                    f"no progress for five minutes: {why}. Rebalancing resumes automatically when it can.",
                    "red",
                )
                return 1
            if reason and reason != reported_reason and now_ns - changed_ns > _STALL_S * 1e9 and live is None:
                reported_reason = reason
                session.note(f"waiting: {reason}", "yellow")
            if live is not None:
                live.update(Group(*tables.moves(document)), refresh=True)
            elif now_ns - reported_ns > _LINE_S * 1e9:
                reported_ns = now_ns
                session.note(tables.moved(document))
            await asyncio.sleep(_POLL_S)
            before = _progress(document)
            try:
                document = session.remote.get("/v1/moves")
                reason = document["waits_for"] or reason
            except RemoteError as error:
                if 400 <= error.status < 500:
                    raise
                # The contacted node may be restarting, while the other nodes continue rebalancing.
                reason = str(error)
            if _progress(document) != before:
                changed_ns, reason = clock.monotonic_ns(), document["waits_for"]
    if version not in (None, document["version"]):
        session.note(f"layout {document['version']} has replaced layout {version}", "red")
        return 1
    if version is not None:
        session.note(tables.moved(document))
    return 0


def _progress(document: Document) -> tuple[object, ...]:
    """The values that change as long as rebalancing makes progress."""
    surplus = sum(node["surplus"] for node in document["nodes"])
    return document["version"], document["step"], document["partitions_done"], document["bytes"], surplus
