"""A connection on the port for clients of Redis Cluster, and its MOVED replies.

The node serves every request, whatever its slot. But most clients ask for a new map only after MOVED. So the
connection looks at the first command of each piece of input. If the key is another node's, the connection
*marks* the key, at most twice a second.

Every command on a marked key gets MOVED. The client sends such commands again, so a later command on the key
must not be served before them. Plain commands are parsed by a kernel that knows nothing of marks. So the
connection searches its input for the marks, and commands run one by one up to the last place found.
"""

from __future__ import annotations

from functools import cache
from typing import Final, NamedTuple

from sadik.api.resp.cluster_port import ClusterPort
from sadik.api.resp.commands import table
from sadik.api.resp.connection import Connection, Owner
from sadik.api.resp.slot_map import Master, SlotMap
from sadik.commands.session import CommandError, Session
from sadik.env.clock import Clock
from sadik.kernels import digest

_HEAD_BYTES: Final = 512
"""Bytes at the beginning of a piece of input in which the first key must end."""
_REACH_BYTES: Final = 4096
"""A key is not marked if it recurs beyond this many bytes, because too many commands would run singly."""
_PAUSE_NS: Final = 500_000_000
"""The least time between two marks. One is not enough: redis-py asks for a new map after five MOVED."""
_MARKS_MAX: Final = 8
_MARK_NS: Final = 30_000_000_000
"""A mark lasts at least so long. A client may send a long pipeline before it reads the first reply."""


class _Moved(NamedTuple):
    """The node that a marked key belongs to, and the monotonic time of the mark."""

    slot: int
    master: Master
    marked_ns: int


class ClusterConnection(Connection):
    """The protocol of one connection. It is the ``cluster`` of its session.

    Attributes:
        port: The port of this node.
    """

    __slots__ = ("_clock", "_host", "_marked_ns", "_marks", "_own_slots", "_tail", "_watched", "port")

    def __init__(self, server: Owner, port: ClusterPort, clock: Clock) -> None:
        super().__init__(server)
        self.data_received = self._receive
        self.port = port
        self._clock = clock
        self._host = ""
        # The own slots as they were at the last look. They only tell when to look at the present map.
        self._own_slots = b""
        self._marks: dict[bytes, _Moved] = {}
        self._marked_ns = clock.monotonic_ns() - _PAUSE_NS
        # The end of the last piece of input, because a mark may begin there.
        self._tail = b""
        # The place in the input up to which commands run one by one.
        self._watched = 0

    def begin(self, session: Session) -> None:
        session.cluster = self
        self._host = session.local_address.rpartition(":")[0].strip("[]").removeprefix("::ffff:")
        super().begin(session)

    def slot_map(self) -> SlotMap:
        """The present map of the session's bucket."""
        return self.port.map_of(self.session.bucket, self._host)

    def redirect(self, key: bytes) -> None:
        """Raise MOVED for a marked key. A mark ends when its slot gets another master."""
        moved = self._marks.get(mark := _mark_of(key)) if self._marks else None
        if moved is None:
            return
        if self.slot_map().master_of(moved.slot) == moved.master:
            raise CommandError(f"MOVED {moved.slot} {moved.master.endpoint}")
        del self._marks[mark]

    def apply_session(self) -> None:
        super().apply_session()
        if self._is_watching():
            self.uses_batch = False
            self.update_lane()

    def on_tick(self, now_ns: int) -> None:
        self._own_slots = b""
        if self._marks and not (self.pending or self._is_watching()):
            self._marks = {
                mark: one for mark, one in self._marks.items() if now_ns - one.marked_ns < _MARK_NS
            }
        super().on_tick(now_ns)

    def _is_watching(self) -> bool:
        """True if the unparsed input may hold a command on a marked key."""
        return self.lane.received - self.lane.buffered() < self._watched

    def _is_drained(self) -> bool:
        """True if no input and no command waits. The next input then begins a new command."""
        return not (self.lane.buffered() or self.pending)

    def _receive(self, data: bytes) -> None:
        key = first_key(data)
        if key is not None and not (self._own_slots and self._own_slots[digest.key_slot(key)]):
            self._consider(key, data)
        if self._marks:
            self._search(data)
        self.lane.receive(data)

    def _consider(self, key: bytes, data: bytes) -> None:
        """Mark the first key of a piece of input, if it is another node's and the time is right."""
        now_ns, session = self._clock.monotonic_ns(), self.session
        if now_ns - self._marked_ns < _PAUSE_NS or len(self._marks) >= _MARKS_MAX:
            return
        # MOVED would abort a transaction, and a client without replies would never send its command again.
        if not session.authenticated or session.queue is not None or session.reply_mode != "on":
            return
        slot_map, slot, mark = self.slot_map(), digest.key_slot(key), _mark_of(key)
        self._own_slots = slot_map.own_slots
        # Two nodes with different maps could send a client back and forth.
        if self._own_slots[slot] or not self.port.is_calm() or not self._is_drained():
            return
        if data.find(mark, _REACH_BYTES) < 0:
            self._marks[mark] = _Moved(slot, slot_map.master_of(slot), now_ns)
            self._marked_ns = now_ns

    def _search(self, data: bytes) -> None:
        """Let commands run one by one up to the last mark in a piece of input."""
        start = self.lane.received - len(self._tail)
        text = self._tail + data
        self._tail = text[-_HEAD_BYTES:]
        ends = [start + at + len(mark) for mark in self._marks if (at := text.rfind(mark)) >= 0]
        if ends and max(ends) > max(self._watched, self.lane.received):
            self._watched = max(ends)
            self.apply_session()


def _mark_of(key: bytes) -> bytes:
    """Bytes that stand in every command on a key, or on a key with the same tag."""
    tag, closed, _ = key.partition(b"{")[2].partition(b"}")
    return b"{%b}" % tag if tag and closed else b"\r\n%b\r\n" % key


def first_key(data: bytes) -> bytes | None:
    """The first key of the command with which some input begins; None if no such key can be seen at once."""
    # The lines are the number of words, and then the length and the text of each word.
    lines = data[:_HEAD_BYTES].split(b"\r\n", 9)
    at = _key_lines().get(lines[2].lower(), 0) if len(lines) > 5 else 0
    if not 0 < at < len(lines) - 1 or lines[at - 1] != b"$%d" % len(lines[at]):
        return None
    # A script says before its keys how many it has.
    return None if at > 4 and lines[at - 2] == b"0" else lines[at]


@cache
def _key_lines() -> dict[bytes, int]:
    """By the name of a command, the line of its request that has the first key."""
    return {
        name: 2 + 2 * (command.first_key or command.count_at + 1)
        for name, command in table.COMMANDS.items()
        if command.first_key or command.count_at
    }
