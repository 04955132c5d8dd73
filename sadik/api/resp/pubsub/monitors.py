"""MONITOR: streams the commands of all nodes to the monitoring connections.

Each node announces to the others which buckets its monitors watch (MONITOR). The clients of these buckets
then bypass the fast path, and all of their commands go through the executor, because a batch does not keep a
command's words and would show INCR as INCRBY. The node that a client is connected to formats the lines, and
sends those of one turn together (MONITORED).

While there is no monitor, the executor has no *tap* (callback for each pipeline), and requests never reach
this code.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from types import NoneType
from typing import Final, NamedTuple
from urllib.parse import quote_from_bytes

from sadik.api.resp.connection import RespConnection
from sadik.commands.core.arguments import option_word
from sadik.commands.core.job import Job, Pipeline
from sadik.commands.core.session import Session
from sadik.commands.core.values import NOT_RUN
from sadik.commands.monitoring.monitor_text import REDACTED, calls_by_script, quoted
from sadik.comms.endpoint import Endpoint
from sadik.comms.messages import BULK, Kind, Packed, decoded, encode
from sadik.comms.peers import Peers
from sadik.comms.standing import StandingRequest
from sadik.comms.transport import Frame
from sadik.env.clock import Clock
from sadik.errors import ProtocolError
from sadik.features.access.permissions import Permission
from sadik.ids import NodeId
from sadik.node.buckets.key_placement import DATABASES

log = logging.getLogger("sadik.resp")

_TELL_MS: Final = 1000
"""The longest wait of MONITOR for other nodes. A node that has not answered is asked again."""
_MESSAGE_BYTES: Final = 1 << 20

Scope = bytes | None
"""The scope of a monitor: a bucket, or None for all buckets."""


class MonitorScopes(Packed, frozen=True):
    """MONITOR: the scopes that the sender's monitors watch from now on."""

    scopes: list[Scope]


class MonitorLines(Packed, frozen=True):
    """MONITORED: lines for the receiver's monitors of one scope."""

    scope: Scope
    lines: list[bytes]


class _Monitor(NamedTuple):
    scope: Scope
    is_local: bool
    """Whether the monitor sees only this node, as a Redis Cluster client expects."""


class Monitors:
    """The monitors of one server, and the scopes that the monitors of other nodes watch.

    Args:
        connections: The open connections of the server, by the ids of their sessions.
        taps: ``Executor.taps``.
    """

    def __init__(
        self, connections: Mapping[int, RespConnection], taps: list[Callable[[Pipeline], None]], clock: Clock
    ) -> None:
        self._connections, self._taps, self._clock = connections, taps, clock
        self._monitors: dict[int, _Monitor] = {}
        self._remote_scopes: dict[NodeId, set[Scope]] = {}
        self._watched: set[Scope] = set()
        """The scopes of all monitors, here and elsewhere."""
        self._unsent: dict[Scope, list[bytes]] = {}
        self._unsent_bytes = 0
        self._dropped: Counter[tuple[NodeId, Scope]] = Counter()
        self._peers: Peers | None = None
        self._wanted: set[Scope] = set()
        """The scopes that this node wants from the others."""
        self._scope_announcer: StandingRequest[MonitorScopes, None] | None = None

    def watches(self, bucket: bytes) -> bool:
        """Whether a monitor sees the commands in a bucket."""
        return None in self._watched or bucket in self._watched

    async def add(self, session: Session) -> None:
        """Make a connection a monitor, once the other nodes know of it."""
        if session.id not in self._connections:
            return
        sees_all = session.user.may(Permission.OPERATE) and session.bucket in DATABASES
        self._monitors[session.id] = _Monitor(None if sees_all else session.bucket, bool(session.cluster))
        self._update()
        if self._scope_announcer is not None:
            await self._scope_announcer.until_announced()
        self._flush()
        session.is_monitor = True

    def leave(self, session: Session) -> None:
        """Show nothing more to a session, which is closed or reset."""
        session.is_monitor = False
        if self._monitors.pop(session.id, None) is not None:
            self._update()

    def _update(self) -> None:
        """After the monitors have changed, update the other nodes, the executor's tap and the connections."""
        self._wanted = {monitor.scope for monitor in self._monitors.values() if not monitor.is_local}
        if self._scope_announcer is not None:
            self._scope_announcer.refresh()
        watched = {monitor.scope for monitor in self._monitors.values()}.union(*self._remote_scopes.values())
        if watched == self._watched:
            return
        if not self._watched:
            self._taps.append(self._show_pipeline)
        elif not watched:
            self._taps.remove(self._show_pipeline)
        self._watched = watched
        for connection in list(self._connections.values()):
            connection.apply_session()

    # Lines.

    def _show_pipeline(self, pipeline: Pipeline) -> None:
        """Make the lines of the commands that have ended, and of a command that begins to wait."""
        session, jobs, stop = pipeline.session, pipeline.jobs, pipeline.at
        if not session.id or not self.watches(session.bucket):
            return
        if stop < len(jobs) and jobs[stop].command.blocks:
            stop += 1
        first, pipeline.shown = pipeline.shown, max(stop, pipeline.shown)
        if pipeline.bucket != session.bucket:
            # The last command has changed the bucket, and those before it belong to the other one.
            first = max(first, len(jobs) - 1)
        # Every connection begins in bucket 0, also that of another tenant.
        belongs = session.authenticated and session.user.may(Permission.READ, session.bucket)
        scopes = self._watched & ({None, session.bucket} if belongs else {None})
        database, client = session.bucket, session.address
        if database not in DATABASES:
            # Clients parse the database as a number.
            database, client = b"0", f"{quote_from_bytes(database, safe='')}@{client}"
        head, script_head = self._head(database, client), self._head(database, "lua")
        for job in jobs[first:stop]:
            for scope in scopes:
                for line in _lines_of(job, head, script_head, scope):
                    self._add_line(scope, line)

    def _head(self, database: bytes, client: str) -> bytes:
        return b"%d.%03d000 [%b %b] " % (*divmod(self._clock.wall_ms(), 1000), database, client.encode())

    def _add_line(self, scope: Scope, line: bytes) -> None:
        if not self._unsent:
            asyncio.get_running_loop().call_soon(self._flush)
        self._unsent.setdefault(scope, []).append(line)
        self._unsent_bytes += len(line)
        if self._unsent_bytes >= _MESSAGE_BYTES:
            self._flush()

    def _flush(self) -> None:
        unsent, self._unsent, self._unsent_bytes = self._unsent, {}, 0
        for scope, lines in unsent.items():
            self._deliver(scope, lines, is_local=True)
            for node, scopes in self._remote_scopes.items():
                if scope in scopes:
                    self._send(node, scope, lines)

    def _deliver(self, scope: Scope, lines: list[bytes], *, is_local: bool) -> None:
        data = b""
        for number, monitor in list(self._monitors.items()):
            connection = self._connections[number]
            if monitor.scope != scope or (monitor.is_local and not is_local) or connection.closing:
                continue
            if not connection.session.user.may(
                Permission.OPERATE if scope is None else Permission.ADMIN, scope or b""
            ):
                connection.disconnect("its user no longer has permission to run MONITOR")
            elif connection.session.is_monitor:
                data = data or b"".join([b"+%b\r\n" % line for line in lines])
                connection.push(data)

    # Other nodes.

    def connect(self, peers: Peers) -> None:
        """Exchange lines with the other nodes. Call this before there are any links."""
        self._peers = peers
        peers.on_batch(Kind.MONITORED, self._on_lines)
        peers.watch(lambda peer: None, lambda node, reason: self._set_remote_scopes(node, set()))
        self._scope_announcer = StandingRequest(
            peers,
            Endpoint(peers, Kind.MONITOR, MonitorScopes, NoneType, self._on_scopes, timeout_ms=_TELL_MS),
            lambda node: MonitorScopes(sorted(self._wanted, key=repr)),
            at_first=MonitorScopes([]),
        )

    def stop(self) -> None:
        """Stop sending to other nodes."""
        if self._scope_announcer is not None:
            self._scope_announcer.stop()
        for node in list(self._remote_scopes):
            self._set_remote_scopes(node, set())

    def _send(self, node: NodeId, scope: Scope, lines: list[bytes]) -> None:
        """Send lines on the bulk lane. If its queue is full, a later line counts the dropped ones."""
        assert self._peers is not None
        dropped = self._dropped.pop((node, scope), 0)
        notice = self._head(b"0", "sadik:0") + b'"... (%d commands are not shown)"' % dropped
        payload = encode(MonitorLines(scope, [notice, *lines] if dropped else lines))
        if not self._peers.send(node, Kind.MONITORED, self._peers.next_request(), (payload,), BULK):
            self._dropped[node, scope] = dropped + len(lines)

    def _on_lines(self, batch: list[tuple[NodeId, Frame]]) -> None:
        for node, frame in batch:
            try:
                message = decoded(frame.payload, MonitorLines)
            except ProtocolError as error:
                log.warning("dropping malformed MONITOR output from node %s: %s", node, error)
            else:
                self._deliver(message.scope, message.lines, is_local=False)

    def _on_scopes(self, node: NodeId, request: MonitorScopes) -> None:
        self._set_remote_scopes(node, set(request.scopes))

    def _set_remote_scopes(self, node: NodeId, scopes: set[Scope]) -> None:
        for scope in self._remote_scopes.pop(node, set()) - scopes:
            del self._dropped[node, scope]
        if scopes:
            self._remote_scopes[node] = scopes
        self._update()


def _lines_of(job: Job, head: bytes, script_head: bytes, scope: Scope) -> Iterator[bytes]:
    """The lines of a command. As in Redis, EXEC follows its commands, and a script precedes its calls."""
    scripts = calls_by_script(job.calls)
    for executed in (*(inner for inner in job.inner or () if inner.reply is not NOT_RUN), job):
        if (
            executed.command is not None
            and "admin" not in executed.command.flags
            and executed.command.name != "monitor"
        ):
            words = executed.first_arguments or executed.arguments
            if scope is not None and executed.command.name == "copy" and b"DB" in map(option_word, words[3:]):
                # The destination is a name in another bucket.
                words = [*words[:2], REDACTED, *words[3:]]
            yield head + quoted(words)
            if executed.command.is_script:
                yield from (script_head + call for call in next(scripts, ()))
