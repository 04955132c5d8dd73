"""SAVE, BGSAVE and LASTSAVE. There is no snapshot: saving syncs the logs of all live nodes to disk.

On the Redis Cluster port only this node syncs, because such a client asks each node itself.
"""

from __future__ import annotations

import asyncio
from typing import Final

from sadik.api.resp.commands.server_side import other_members, server_of
from sadik.commands.core.arguments import SYNTAX_ERROR, option_word
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.error_replies import refusal
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import OK, Failure, Reply, Status
from sadik.errors import SadikError
from sadik.features.access.permissions import Permission
from sadik.ids import NodeId

_SYNC_MS: Final = 60_000
"""The timeout for another node's sync. With ``--sync never`` its disk may have gigabytes to write."""


async def save(call: Call) -> Reply:
    """SAVE: OK once all live nodes have synced their logs to disk."""
    server, node = server_of(call), server_of(call).node
    if node.about.status()["engine"] == "memory":
        raise CommandError("ERR cannot save: the 'memory' engine stores nothing on disk")
    await node.sync_all()
    failures = await asyncio.gather(*(_save_at(call, node) for node in other_members(call)))
    if any(failures):
        raise CommandError(f"ERR {'; '.join(filter(None, failures))}")
    server.saved_ms = max(server.saved_ms, call.now_ms)
    return OK


async def _save_at(call: Call, node: NodeId) -> str:
    """Have another node sync its logs. Returns the cause of a failure, or an empty text."""
    try:
        reply = await call.server.executor.forwarding.ask(node, [b"SAVE"], _SYNC_MS)
    except SadikError as failure:
        reply = refusal(failure)
    return f"node {node} did not confirm its fsync: {reply.value}" if isinstance(reply, Failure) else ""


async def bgsave(call: Call) -> Reply:
    """BGSAVE [SCHEDULE]: waits as SAVE does, so the client hears of a failure. No other client waits."""
    if [option_word(word) for word in call.arguments[1:]] not in ([], [b"SCHEDULE"]):
        raise CommandError(SYNTAX_ERROR)
    await save(call)
    return Status("Background saving started")


def lastsave(call: Call) -> Reply:
    """LASTSAVE: the Unix time of this node's last SAVE. Before the first one, the time of its start."""
    return server_of(call).saved_ms // 1000


_ADMIN: Final = ("admin", "noscript")
_COMMON_FIELDS: Final = (0, 0, 0, "server", "1.0.0")

ROWS: Final = (
    Command("save", 1, (*_ADMIN, "no_multi"), *_COMMON_FIELDS, "Fsyncs the logs of all nodes.", awaited=save),
    Command(
        "bgsave", -1, _ADMIN, *_COMMON_FIELDS, "Fsyncs the logs of all nodes, like SAVE.", awaited=bgsave
    ),
    Command(
        *(
            "lastsave",
            1,
            ("loading", "stale", "fast"),
            *_COMMON_FIELDS,
            "Shows the time of the last SAVE.",
            lastsave,
        ),
        right=Permission.AUTHENTICATED,
    ),
)
