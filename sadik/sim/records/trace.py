"""The event log of a run: messages, disk operations, and the requests of clients.

Two runs of one seed must give logs with the same hash. That checks determinism. The log becomes text only if
it has a reader.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from hashlib import blake2b
from struct import Struct
from zlib import crc32

from sadik.errors import ProtocolError
from sadik.sim.records.words import Captions, DisplayNames, FrameReader

RESP_LENGTHS = re.compile(rb"[*$%]\d+\r\n")
_LINE_ENDS = re.compile(rb"\r\n|[\r\n]")
_KEY_BYTES_MAX = 64
"""Words of this length or more are taken for values, not keys."""
_CLIENT_HOST_PREFIX = "127.9.0."
_SHOWN_BYTES = 60
_UNHASHED_BYTES_MAX = 64 << 10
_SENT_EVENT = Struct("<dqII")
"""The hashed fields of a message: time, connection, length and CRC-32."""
_DISK_EVENT = Struct("<dq")
"""The hashed numbers of a disk operation: time and size."""


class EventLog:
    """Writes and hashes the event log of one run.

    Args:
        now: Gives the time in seconds.
        sink: Called with each line of text; None if the log is only hashed.

    Attributes:
        events: Number of events so far.
        names: The display names of nodes, keys and dots.
        stopped: Whether the run is over.
        on_frames: Called with the sender, the receiver and the bytes of each write between nodes.
        on_disk: Called with the node and the kind of each disk operation.
    """

    def __init__(self, now: Callable[[], float], sink: Callable[[str], None] | None = None) -> None:
        self.events = 0
        self.stopped = False
        self.on_frames: Callable[[str, str, bytes], None] | None = None
        self.on_disk: Callable[[str, str], None] | None = None
        self._sink = sink
        self._unhashed = bytearray()
        self._now = now
        self._hash = blake2b(digest_size=16)
        self._began_s = now()
        self._cached_time_s = 0.0
        self._cached_time = ""
        self._readers: dict[int, FrameReader] = {}
        self.names = DisplayNames()
        self._captions = Captions(self.names)

    @property
    def has_sink(self) -> bool:
        """Whether the log has a sink for its text."""
        return self._sink is not None

    def meet(self, node: str, actor: int, mark: str = "") -> None:
        """Give a node's actor a display name, as ``DisplayNames.meet`` does."""
        self.names.meet(node, actor, mark)

    def stop(self) -> None:
        """Ignore all further events."""
        self.stopped = True

    def hexdigest(self) -> str:
        """The hash of all events so far, 32 hexadecimal digits."""
        self._flush()
        return self._hash.hexdigest()

    def note(self, kind: str, *details: object) -> None:
        """Log an event."""
        if self.stopped:
            return
        self.events += 1
        self._unhashed += f"({self._time()}, {kind!r}, {details!r})".encode()
        if self._sink is not None:
            self._write_line(
                kind,
                _format_operation(*details) if kind == "client" else " ".join(map(_format_detail, details)),
            )

    def tell(self, kind: str, text: str) -> None:
        """Write a line of text that does not count for the hash."""
        if self._sink is not None and not self.stopped:
            self._write_line(kind, text)

    def sent(self, sender: str, receiver: str, connection: int, data: bytes, peers: bool) -> None:
        """Log a write to a connection.

        Args:
            connection: The connection's number. Its sign gives the direction.
            peers: Whether both ends are nodes, so that the bytes are frames.
        """
        if self.stopped:
            return
        self.events += 1
        if peers and self.on_frames is not None:
            self.on_frames(sender, receiver, data)
        self._unhashed += _SENT_EVENT.pack(self._now(), connection, len(data), crc32(data))
        if len(self._unhashed) > _UNHASHED_BYTES_MAX:
            self._flush()
        if self._sink is not None:
            what = (
                self._format_frames(sender, receiver, connection, data)
                if peers
                else self._format_command(data)
            )
            self._write_line("send", f"{short_name(sender)} > {short_name(receiver)}  {what}")

    def touched(self, node: str, kind: str, path: str, size: int) -> None:
        """Log an operation on a node's disk."""
        if self.stopped:
            return
        self.events += 1
        if self.on_disk is not None:
            self.on_disk(node, kind)
        self._unhashed += _DISK_EVENT.pack(self._now(), size) + f"{node}\0{kind}\0{path}\0".encode()
        if self._sink is not None:
            self._write_line("disk", f"{node} {kind} {path} {size}")

    def _time(self) -> str:
        """The time as text with all digits. It is cached, because many events share an instant."""
        now_s = self._now()
        if now_s != self._cached_time_s:
            self._cached_time_s = now_s
            self._cached_time = repr(now_s)
        return self._cached_time

    def _flush(self) -> None:
        self._hash.update(self._unhashed)
        self._unhashed.clear()

    def _write_line(self, kind: str, text: str) -> None:
        assert self._sink is not None
        self._sink(f"{self._now() - self._began_s:10.6f}  {kind:8} {text}")

    def _format_frames(self, sender: str, receiver: str, connection: int, data: bytes) -> str:
        reader = self._readers.get(connection)
        if reader is None:
            reader = self._readers[connection] = FrameReader()
        try:
            frames = reader.feed(data)
        except ProtocolError as error:
            return f"{len(data)} bytes: {error}"
        if not frames:
            return f"{len(data)} bytes"
        return " + ".join(
            self._captions.caption(sender, receiver, frame.kind, frame.request, bytes(frame.payload))
            for frame in frames
        )

    def _format_command(self, data: bytes) -> str:
        """A client's command or its reply, without the lengths of its words."""
        words = RESP_LENGTHS.sub(b"", data)
        for word in words.split(b"\r\n")[1:]:
            if 0 < len(word) < _KEY_BYTES_MAX:
                self.names.learn(word)
        return _format_bytes(words).strip()


def short_name(host: str) -> str:
    """Shorten a client's host to a name such as ``c0``. Other names stay as they are."""
    return f"c{int(host[len(_CLIENT_HOST_PREFIX) :]) - 1}" if host.startswith(_CLIENT_HOST_PREFIX) else host


def _format_operation(
    number: object, client: object, kind: object, key: object, node: object, *rest: object
) -> str:
    """Format a client's operation and its reply."""
    outcome, reason, *values = map(_format_detail, rest)
    answer = f": {reason}" if reason else "".join(f" | {value}" for value in values)
    return f"c{client} #{number} {kind} {_format_detail(key)} at {node}: {outcome}{answer}"


def _format_bytes(data: bytes) -> str:
    shown = _LINE_ENDS.sub(b" ", data[:_SHOWN_BYTES]).decode("ascii", "backslashreplace")
    return shown + ("..." if len(data) > _SHOWN_BYTES else "")


def _format_detail(detail: object) -> str:
    return _format_bytes(detail) if isinstance(detail, bytes) else str(detail)
