"""A connection on the Redis Cluster port, and the rules for when it replies with MOVED.

The node can serve every request, whatever its slot, so MOVED only serves to correct a client's slot map: most
clients fetch a new map only after MOVED. The connection therefore inspects the first command of each chunk of
input. If another node is the master of its key, the connection *marks* the key's slot, at most twice per
second.

A command on a marked slot gets MOVED. The client resends such commands, so no later command on one of their
keys may be served before them. Fast-path commands are parsed by a kernel that knows nothing of marks. So the
connection searches its raw input for these keys, and bypasses the fast path up to the last match.

Some clients, such as ioredis, retry a pipeline only as a whole. MOVED for a part of a pipeline then reaches
the application as an error, and a new map fails the pipelines that the client has already formed. So no slot
is marked while a client sends pipelines and waits for each, unless it has named a library that retries single
commands.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from typing import Final, NamedTuple

from sadik.api.resp.cluster.port import ClusterPort
from sadik.api.resp.cluster.slot_map import Master, SlotMap
from sadik.api.resp.commands import table
from sadik.api.resp.connection import ConnectionOwner, RespConnection
from sadik.commands.core.session import CommandError, Session
from sadik.env.clock import Clock
from sadik.kernels import digest

_HEAD_BYTES: Final = 512
"""The first key of some input is looked for only within this many bytes."""
_LOOKAHEAD_BYTES: Final = 4096
"""A key is not marked if it recurs beyond this offset: too many commands would bypass the fast path."""
_PAUSE_NS: Final = 500_000_000
"""The minimum time between two marks. One mark is not enough: redis-py reloads its map after five MOVED."""
_MARKS_MAX: Final = 8
_MARK_NS: Final = 30_000_000_000
"""The least lifetime of a mark. A client may send a long pipeline before it reads the first reply."""
_TEXTS_MAX: Final = 16
"""A mark with this many search texts gets the empty text, which matches everywhere. So it stops growing."""
_PIPELINE_TICKS: Final = 30
"""A client counts as pipelining for this many seconds after its last pipeline."""
_OVERLAP_TICKS: Final = 8
"""Seconds taken off that time by a command that comes before the last reply. It may end a pipeline."""
_LIBRARIES_TAKING_MOVED: Final = (b"redis-py", b"go-redis", b"jedis", b"lettuce", b"node-redis")
"""Name prefixes, from CLIENT SETINFO, of the libraries that handle MOVED for a part of a pipeline."""
_NEXT_COMMAND: Final = b"\r\n*"


class _MarkedSlot(NamedTuple):
    """A slot whose commands get MOVED on this connection.

    Attributes:
        marked_ns: The monotonic time of the marking.
        texts: The bytes to search for. Every command on a key that has got MOVED contains one of them.
    """

    master: Master
    marked_ns: int
    texts: set[bytes]


class ClusterConnection(RespConnection):
    """A connection on the port for Redis Cluster. Its session refers to it as ``cluster``.

    Attributes:
        port: The port of this node.
    """

    __slots__ = (
        "_clock",
        "_host",
        "_marked_ns",
        "_marks",
        "_own_slots",
        "_pipeline_ticks",
        "_slow_path_until",
        "_tail",
        "port",
    )

    def __init__(self, server: ConnectionOwner, port: ClusterPort, clock: Clock) -> None:
        super().__init__(server)
        self.data_received = self._receive
        self.port = port
        self._clock = clock
        self._host = ""
        # A cached copy of this node's slots. It only decides when to consult the current map.
        self._own_slots = b""
        self._marks: dict[int, _MarkedSlot] = {}
        # Above 0 while the client sends pipelines and waits for each.
        self._pipeline_ticks = 0
        self._marked_ns = clock.monotonic_ns() - _PAUSE_NS
        # The end of the last piece of input, because the text of a mark may begin there.
        self._tail = b""
        # The offset in the input stream up to which commands bypass the fast path.
        self._slow_path_until = 0

    def begin(self, session: Session) -> None:
        session.cluster = self
        self._host = session.local_address.rpartition(":")[0].strip("[]").removeprefix("::ffff:")
        super().begin(session)

    def slot_map(self) -> SlotMap:
        """The present map of the session's bucket."""
        return self.port.map_of(self.session.bucket, self._host)

    def serves(self, slot: int) -> bool:
        """Return True if CLUSTER SLOTS names this node as the master of the slot."""
        return bool(self.slot_map().own_slots[slot])

    def redirect(self, arguments: list[bytes], positions: Sequence[int]) -> None:
        """Raise MOVED for a command on a marked slot. A mark ends when its slot gets another master."""
        if not (self._marks and positions):
            return
        slot = digest.key_slot(arguments[positions[0]])
        if (mark := self._marks.get(slot)) is None:
            return
        if self.slot_map().master_of(slot) != mark.master:
            del self._marks[slot]
            return
        self._add_keys(mark, [arguments[at] for at in positions])
        raise CommandError(f"MOVED {slot} {mark.master.endpoint}")

    def _add_keys(self, mark: _MarkedSlot, keys: list[bytes]) -> None:
        """Add keys to a mark. The input so far was not searched for them, so it bypasses the fast path."""
        if b"" not in mark.texts and (texts := {*map(_search_text, keys)} - mark.texts):
            mark.texts.update(texts if len(mark.texts) + len(texts) < _TEXTS_MAX else [b""])
            self._watch(self.buffer.received)

    def apply_session(self) -> None:
        super().apply_session()
        if self._is_watching():
            self.uses_batch = False
            self.update_buffer()

    def on_tick(self, now_ns: int) -> None:
        self._own_slots = b""
        self._pipeline_ticks = max(self._pipeline_ticks - 1, 0)
        if self._marks and not (self.pending or self._is_watching()):
            self._marks = {
                slot: mark for slot, mark in self._marks.items() if now_ns - mark.marked_ns < _MARK_NS
            }
        super().on_tick(now_ns)

    def _is_watching(self) -> bool:
        """True if the unparsed input may hold a command on a marked key."""
        return self.buffer.received - self.buffer.buffered() < self._slow_path_until

    def _is_drained(self) -> bool:
        """True if no input and no command waits. The next input then begins a new command."""
        return not (self.buffer.buffered() or self.pending)

    def _receive(self, data: bytes) -> None:
        key = first_key(data)
        if key is not None:
            if self.buffer.waiting:
                # The client does not wait for its replies, so several commands come together by chance.
                self._pipeline_ticks = max(self._pipeline_ticks - _OVERLAP_TICKS, 0)
            elif data.find(_NEXT_COMMAND, 0, _LOOKAHEAD_BYTES) >= 0:
                self._pipeline_ticks = _PIPELINE_TICKS
            if not (self._own_slots and self._own_slots[digest.key_slot(key)]):
                self._mark_if_foreign(key, data)
        if self._marks:
            self._search(data)
        self.buffer.receive(data)

    def _mark_if_foreign(self, key: bytes, data: bytes) -> None:
        """Mark the slot of an input chunk's first key, if another node is its master and MOVED is safe."""
        now_ns, slot = self._clock.monotonic_ns(), digest.key_slot(key)
        if now_ns - self._marked_ns < _PAUSE_NS or len(self._marks) >= _MARKS_MAX or slot in self._marks:
            return
        if not self._takes_moved(data):
            return
        slot_map, text = self.slot_map(), _search_text(key)
        self._own_slots = slot_map.own_slots
        # Two nodes with different maps could send a client back and forth.
        if self._own_slots[slot] or not self.port.is_map_settled() or not self._is_drained():
            return
        if data.find(text, _LOOKAHEAD_BYTES) < 0:
            self._marks[slot] = _MarkedSlot(slot_map.master_of(slot), now_ns, {text})
            self._marked_ns = now_ns

    def _takes_moved(self, data: bytes) -> bool:
        """Whether the client would follow a MOVED for this input's first command without an error."""
        session = self.session
        # MOVED would abort a transaction, and a client without replies would never send its command again.
        if not session.authenticated or session.queue is not None or session.reply_mode != "on":
            return False
        if session.library_name.lower().startswith(_LIBRARIES_TAKING_MOVED):
            return True
        if self._pipeline_ticks:
            return False
        return data.endswith(b"\r\n") and _NEXT_COMMAND not in data

    def _search(self, data: bytes) -> None:
        """Search new input for marked keys. Commands bypass the fast path up to the last match."""
        start = self.buffer.received - len(self._tail)
        piece = self._tail + data
        self._tail = piece[-_HEAD_BYTES:]
        texts = [text for mark in self._marks.values() for text in mark.texts]
        end = max((start + at + len(text) for text in texts if (at := piece.rfind(text)) >= 0), default=0)
        if end > self.buffer.received:
            self._watch(end)

    def _watch(self, end: int) -> None:
        """Make the commands that begin before the input offset ``end`` bypass the fast path."""
        if end > self._slow_path_until:
            self._slow_path_until = end
            self.apply_session()


def _search_text(key: bytes) -> bytes:
    """Bytes that occur in every command on a key, or on a key with the same hash tag."""
    tag, closed, _ = key.partition(b"{")[2].partition(b"}")
    return (b"{%b}" % tag if tag and closed else b"\r\n%b\r\n" % key)[:_HEAD_BYTES]


def first_key(data: bytes) -> bytes | None:
    """The first key of the command with which some input begins; None if no such key can be seen at once."""
    # The lines are the number of words, and then the length and the text of each word.
    lines = data[:_HEAD_BYTES].split(b"\r\n", 9)
    at = _key_lines().get(lines[2].lower(), 0) if len(lines) > 5 else 0
    if not 0 < at < len(lines) - 1 or lines[at - 1] != b"$%d" % len(lines[at]):
        return None
    # In a script command, the number of keys precedes the keys. It may be 0.
    return None if at > 4 and lines[at - 2] == b"0" else lines[at]


@cache
def _key_lines() -> dict[bytes, int]:
    """For each command, the line of a RESP request that holds the first key."""
    return {
        name: 2 + 2 * (command.first_key or command.count_at + 1)
        for name, command in table.COMMANDS.items()
        if command.first_key or command.count_at
    }
