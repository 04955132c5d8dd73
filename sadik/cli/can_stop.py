"""``sadik can-stop``: asks whether a node can be stopped safely, and optionally waits until it can."""

from __future__ import annotations

import asyncio
from typing import Final
from urllib.parse import urlencode

import click

from sadik.cli.remote import Document, RemoteError
from sadik.cli.session import CliSession, RemoteCommand
from sadik.env.clock import SystemClock
from sadik.errors import Overloaded, Unavailable

EXIT_NEVER: Final = 4
_POLL_S: Final = 1.0
"""The polling interval. A node caches its overview of the cluster for as long."""
_TIMEOUT_MS: Final = 600_000
_TRANSIENT_CODES: Final = ("UNREACHABLE", "TIMEOUT", "LOST", Overloaded.code)


@click.command(cls=RemoteCommand, short_help="Check whether a node can be stopped safely.")
@click.argument("node", metavar="NODE")
@click.option("--wait", is_flag=True, help="Wait until NODE can be stopped, or until waiting cannot help.")
@click.option(
    "--timeout-ms",
    type=click.IntRange(1),
    metavar="MS",
    help=f"Timeout for --wait.  [default: {_TIMEOUT_MS}]",
)
@click.option(
    "--allow-outage", is_flag=True, help="If waiting cannot help, warn and exit with 0 instead of 4."
)
@click.option(
    "--terminating",
    is_flag=True,
    help="For stop hooks: announce that NODE will be stopped anyway. Concurrent hooks take turns, until "
    "all running nodes have announced that. Implies --allow-outage. The contacted node must be NODE.",
)
@click.pass_obj
def can_stop(
    session: CliSession, node: str, wait: bool, timeout_ms: int | None, allow_outage: bool, terminating: bool
) -> int:
    """Check whether every bucket keeps its quorums if NODE stops now.

    A replica does not count towards a quorum while it is down, catching up on missed writes, being
    rebalanced, or cleared to stop by --terminating. If stopping NODE is unsafe, the command prints the
    reason. It exits with 1 while waiting can improve the outcome, and with 4 if it cannot, as with w=3 on
    three nodes or with a single node.
    """
    if timeout_ms and not wait:
        raise click.UsageError("--timeout-ms requires --wait")
    path = "/v1/can-stop?" + urlencode({"node": node} | ({"terminating": "1"} if terminating else {}))
    try:
        if wait:
            document = asyncio.run(_poll(session, path, timeout_ms or _TIMEOUT_MS))
        else:
            document = session.remote.get(path)
    except RemoteError as error:
        if not error.document.get("permanent"):
            raise
        if session.as_json:
            session.show(error.document)
        if allow_outage or terminating:
            session.note(f"warning: {error}", style="yellow")
            return 0
        advice = "add nodes, lower the quorums, or accept failing requests with --allow-outage"
        session.note(f"sadik: {error}. Waiting does not help: {advice}")
        return EXIT_NEVER
    session.show(document, f"{node} can be stopped")
    return 0


async def _poll(session: CliSession, path: str, timeout_ms: int) -> Document:
    """Ask until the node may stop. Raises RemoteError for a permanent refusal, or after the timeout."""
    clock, reason = SystemClock(), ""
    deadline_ns = clock.monotonic_ns() + timeout_ms * 1_000_000
    while True:
        try:
            return session.remote.get(path)
        except RemoteError as error:
            is_refusal = error.document["code"] == Unavailable.code
            # Before the first answer, a failure probably means a wrong address or certificate.
            is_transient = bool(reason) and error.document["code"] in _TRANSIENT_CODES
            if error.document.get("permanent") or not (is_refusal or is_transient):
                raise
            left_s = (deadline_ns - clock.monotonic_ns()) / 1e9
            if left_s <= 0:
                detail = f"timed out after {timeout_ms} ms: {error}"
                if is_refusal and "permanent" not in error.document:
                    detail += "; the contacted node's version cannot tell whether waiting helps"
                raise RemoteError({**error.document, "detail": detail}, error.status) from None
            if reason != str(error):
                reason = str(error)
                session.note(f"waiting: {reason}")
        await asyncio.sleep(min(_POLL_S, left_s))
