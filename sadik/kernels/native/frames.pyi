"""Frames between nodes: the messages that one node has for another, behind one header and one checksum.

A frame, little-endian::

    0   length of its messages    u32
    4   protocol version          u8, 2
    5   zero                      u24
    8   CRC-32C                   u32, of bytes 0 to 8 and the messages
    12  messages, at least one

A message::

    0   kind                      u8, not 0
    1   request                   u64
    9   length of the payload     u32
    13  payload

The checksum detects faults, not attacks. TCP's own sixteen bits miss one in some ten thousand damaged
segments, and a proxy computes them anew.

Cost: a message of 100 bytes 0.15 us to add and 0.2 us to read, a frame 0.3 us more; long ones 4 GB/s, which
is the copy and the checksum.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from sadik.ids import NodeId
from sadik.kernels.buffers import Buffer

HEADER_BYTES: Final = 12
MESSAGE_HEAD_BYTES: Final = 13
JOINED_BYTES_MAX: Final = 65536
"""A frame gets no further message beyond this length, so that the receiver can begin with the first ones."""
CONTROL_KINDS_MAX: Final = 15
"""Kinds up to this one are control messages of the link."""
VERSION: Final = 3
PAYLOAD_BYTES_LIMIT: Final[int]
"""The longest payload that fits a frame's length field: 2**32 - 14. Readers have lower limits."""

class Frame:
    """One received message; ``payload`` is the receiver's to keep. It unpacks and compares like a tuple."""

    kind: int
    request: int
    payload: bytes
    def __init__(self, kind: int, request: int, payload: bytes) -> None: ...
    def __iter__(self) -> Iterator[Any]: ...

class Traffic:
    """Frames and bytes of a connection, or of several in a row: counted by a ``Reader`` and a ``Writer``."""

    frames_out: int
    frames_in: int
    bytes_out: int
    bytes_in: int

def encode(kind: int, request: int, parts: Sequence[Buffer]) -> bytes:
    """A frame with one message; arguments and errors as of ``Writer.add``."""

def try_send(descriptor: int, data: bytes) -> int:
    """Write once to a non-blocking socket, and return the number of bytes that it took; 0 after any error."""

class Writer:
    """Joins messages to frames until they are sent.

    Args:
        payload_bytes_max: Longest payload of a message, 0 to ``PAYLOAD_BYTES_LIMIT``.
    Attributes:
        traffic: Counts what is taken.
        messages: Added so far.
        held_bytes: Length of what ``take`` would return.
    """

    payload_bytes_max: int
    traffic: Traffic
    @property
    def messages(self) -> int: ...
    def __init__(self, payload_bytes_max: int) -> None: ...
    @property
    def held_bytes(self) -> int: ...
    def add(self, kind: int, request: int, parts: Sequence[Buffer], room: int) -> bool:
        """Add a message whose payload is all parts in order, copied once.

        Args:
            kind: 1 to 255.
            request: uint64.
            room: Bytes that may be held with this payload.
        Returns:
            False, and nothing is added: the payload exceeds ``room`` or ``payload_bytes_max``.
        Raises:
            ValueError: ``kind`` out of range.
            OverflowError: ``request`` out of range.
        """
    def take(self) -> bytes:
        """All messages since the last call as whole frames; empty where there are none."""

class Reader:
    """Cuts one stream of bytes into messages.

    An incomplete frame takes at most about twice the bytes that have arrived, whatever length it claims.

    Args:
        payload_bytes_max: Longest payload of a message, 0 to ``PAYLOAD_BYTES_LIMIT``. No frame is longer than
            one with such a message alone.
        greetings: The number of first frames that are limited to ``greeting_bytes_max``, because their sender
            is not known yet.
    Attributes:
        traffic: Counts what is fed.
        held_bytes: Memory taken for a frame that is not whole.
    """

    payload_bytes_max: int
    traffic: Traffic

    def __init__(self, payload_bytes_max: int, greetings: int = 0, greeting_bytes_max: int = 0) -> None: ...
    @property
    def held_bytes(self) -> int: ...
    def feed(self, data: Buffer) -> list[Frame]:
        """Take the next bytes of the stream; returns the messages of the frames that they complete.

        A header is judged once the head of the first message is there, before any payload is waited for.

        Raises:
            ProtocolError: Not a frame, another version, longer than allowed, or damaged. Messages of the same
                call that came before are lost; the stream cannot go on, and every later call raises too.
        """

class Inbox:
    """Messages of all links that wait for the next turn.

    Args:
        wake: Called when there are messages again for the first time since ``take``.
    Attributes:
        awake: ``wake`` was called, and ``take`` was not yet.
        request_reads: The calls of ``put`` since ``take`` that have brought a request: a kind below 128.
    """

    @property
    def awake(self) -> bool: ...
    @property
    def request_reads(self) -> int: ...
    def __init__(self, wake: Callable[[], object]) -> None: ...
    def gather(self, kind: int) -> None:
        """From now on, messages of a kind make up a batch.

        Raises:
            ValueError: ``kind`` is not 1 to 255, or is gathered already.
        """
    def put(self, node: NodeId, lane: int, messages: list[Frame]) -> None:
        """Add messages that a link has brought."""
    def take(self) -> tuple[list[tuple[int, list[tuple[NodeId, Frame]]]], list[tuple[NodeId, int, Frame]]]:
        """Remove and return all messages.

        Gathered kinds come as (kind, batch), in ascending order. Other messages come with their lanes.
        """

class Stream(Reader):
    """The input of a link; the event loop calls ``receive`` itself.

    Args:
        on_messages: Called with the messages of a read that are not for the inbox alone: before ``open``, and
            with control messages among them.
        on_error: Called with what a ``ProtocolError`` says.
    Attributes:
        delivered: Messages put into the inbox so far.
        ended: Nothing more is taken.
    """

    def __init__(
        self,
        payload_bytes_max: int,
        greetings: int,
        greeting_bytes_max: int,
        on_messages: Callable[[list[Frame]], None],
        on_error: Callable[[str], None],
    ) -> None: ...
    @property
    def delivered(self) -> int: ...
    @property
    def ended(self) -> bool: ...
    def open(self, inbox: Inbox, node: NodeId, lane: int) -> None:
        """Put messages into ``inbox`` from now on, as those of ``node`` on ``lane``."""
    def end(self) -> None:
        """Ignore all further input."""
    def receive(self, data: Buffer) -> None:
        """Take the next bytes of the stream."""
    def deliver(self, messages: list[Frame]) -> None:
        """Put messages into the inbox that ``on_messages`` was called with."""
