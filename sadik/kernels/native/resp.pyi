"""The Redis protocol, RESP2 and RESP3, as a pure parser and encoder. Edge rules as Redis 7 has them.

*Fast-path* commands need no Python: reads, blind writes, and the updates that a batch knows. They are parsed
straight into a ``Batch`` that all connections of a turn share. Each key is one operation. A deleted key is
two, because a LOOK before the DELETE finds values that only other replicas have. Replies are encoded from the
batch's results. Any other command comes out as a list of arguments.

What a connection sends gives the same commands, operations and errors however it is cut into pieces.
Differences from Redis, all in what no client sends: a line of more than 65536 bytes is refused even when its
end came along with it (Redis: only when its end was read later), a NUL in a line is a byte like any other
(Redis waits for ever), and a whole command has a limit of its own.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from sadik.errors import ProtocolError
from sadik.kernels.buffers import Buffer
from sadik.kernels.native.batch import Batch

# Results of ``Parser.pull``.
NEED_INPUT: Final[int]
"""All input is parsed, but for a part of a command."""
COMMAND: Final[int]
"""A command stands in ``Parser.arguments``."""
BATCH_FULL: Final[int]
"""The next operation finds no room: run the batch, and pull into another."""

# A further result of ``take_fast``.
ASIDE: Final[int]
"""The client buffer was skipped, because its connection pulls the commands itself."""

FAST_PATH: Final[tuple[str, ...]]
"""Names of the fast-path commands, in the order of their numbers in ``Batch.commands``.
SET has a second number, for its form with NX."""

class Parser:
    """One connection's input: incremental, scanning no byte twice, holding no more than its limits.

    A bytes object is parsed where it is and let go when all of it is read. The memory held for a part of a
    command is at most about twice the bytes that came of it, plus the objects of its finished elements: a
    length announced costs nothing. Idle, a parser holds at most 4 KiB.

    Args:
        bulk_bytes_max: Longest bulk string taken (``proto-max-bulk-len``); longer is a protocol error before
            anything is allocated.
        request_bytes_max: Bytes of one whole command as sent, headers included; a longer one is refused.
        arguments_max: Elements of one command; one with more is refused.
    Raises:
        ValueError: A limit below 1, or ``arguments_max`` above 2**31 - 1.
    """

    def __init__(self, bulk_bytes_max: int, request_bytes_max: int, arguments_max: int = 1048576) -> None: ...
    @property
    def arguments(self) -> list[bytes]:
        """The command that the last ``pull`` returned COMMAND for; its first item is the name as sent.

        Empty after COMMAND only where that is refused. The caller's to keep: the next ``pull`` puts another
        list here.
        """

    @property
    def refusal(self) -> str | None:
        """The limit that the last pulled command exceeds, as an error text; or None.

        The parser has dropped that command, and goes on after it.
        """
    authenticated: bool
    """True at first. While it is False, a command may have 10 elements of 16384 bytes at most."""
    reads_only: bool
    """False at first. While it is True, no write takes the fast path."""
    def feed(self, data: Buffer) -> None:
        """Take bytes from the socket; after a protocol error they are dropped.

        A ``bytes`` object fed when all before it is pulled is kept, not copied; anything else is copied. Any
        amount may be fed before it is pulled: the owner limits it by ``buffered``.
        """

    def pull(self, batch: Batch | None, prefix: bytes, room: int) -> int:
        """Take the next commands from the input.

        Fast-path commands are added to ``batch`` until this call has added ``room`` >= 0 operations. Any
        other command, a full batch or the end of the input stops it earlier. A command takes the fast path if
        it is in ``FAST_PATH``, has valid arguments, and would fit into an empty batch. Valid are keys of 1 to
        65535 bytes, canonical integers, and a time to live of 1 to 2**48 milliseconds. Other commands come
        out as arguments. With ``batch=None`` all do, as in MULTI, before AUTH, or with client options.

        Args:
            prefix: ``bucket length | bucket``, the first part of each name; not looked at without a batch.
        Returns:
            NEED_INPUT, COMMAND or BATCH_FULL. BATCH_FULL takes nothing from the input: pulling again into the
            same batch, or with ``room`` 0, gives it again.
        Raises:
            ProtocolError: The text is Redis' own, without ``-ERR ``; it may hold any byte as the character of
                that number, so encode it as latin-1. An empty text means: close at once without a reply
                (``POST`` and ``Host:``: a browser was made to talk to us). What this call had appended before
                is in the batch and is to be run and answered first. Everything else is dropped, and every
                later call raises the same.
            ValueError: ``prefix`` is not of that form, ``room`` is negative, or the batch is linked; nothing
                was taken.
        Cost: about 50 ns an operation of 100 bytes, 200 ns a call.
        """

    def drop_fast(self) -> str:
        """Drop the next command without copying its arguments, and return its name in ``FAST_PATH``.

        Other and incomplete commands stay for ``pull``, and the result is empty. So may an irregular command,
        or one that ``pull`` has begun.
        """

    def buffered(self) -> int:
        """Bytes fed that belong to commands not yet pulled, the one under way included; 0 after an error."""

class ReadyQueue:
    """The client buffers of one server that have input, in the order of arrival.

    Attributes:
        missing: The number of expected buffers that are not in the queue yet.
        is_received: The first buffer has joined by ``receive``, and not by ``enlist``.
    """

    def __init__(self, first: Callable[[], object], complete: Callable[[], object]) -> None:
        """
        Args:
            first: Called when a buffer joins the empty queue.
            complete: Called when the last missing buffer joins, unless the queue was empty.
        """

    @property
    def missing(self) -> int: ...
    @property
    def is_received(self) -> bool: ...
    def __len__(self) -> int: ...
    def expect(self, lanes: list[ClientBuffer]) -> None:
        """Count these buffers as missing until they join the queue, or until the next ``take``."""

    def forget(self) -> None:
        """Stop expecting the missing buffers."""

    def take(self) -> list[ClientBuffer]:
        """Remove and return all queued buffers. They may join again, and none is expected any more."""

class ClientBuffer(Parser):
    """A connection's parser, which joins the server's ready queue when it has input.

    The event loop calls ``receive`` directly, so input runs no Python code of Sadik.

    Attributes:
        plain: ``take_fast`` may pull from this buffer. It is False at first, and while the connection
            handles commands itself.
        waiting: Commands are in flight. Nothing is pulled until they are answered.
        needs_attention: The connection sets this so that the answer does not set ``is_fast`` again.
        ignores_input: Input is dropped from now on; ``dropped`` tells that some was.
        prefix: As in ``pull``.
        resp3: Replies are RESP3.
        transport: With a ``descriptor`` of 0 or more, its stream socket: replies go straight there, unless
            ``transport.is_closing()``, or bytes wait in it: ``queued`` is set by whoever writes to it, and
            cleared where ``transport.get_write_buffer_size()`` is 0.
        seal: Encrypts the direct replies of a TLS connection. Bytes that the socket does not take are written
            to ``transport``.
        owner: None before ``attach``. received: Bytes taken in so far.
    """

    def attach(self, owner: Any, line: ReadyQueue) -> None:
        """Attach the buffer to its connection and its server.

        Args:
            owner: The connection, which ``take_fast`` returns.
            line: The server's ready queue.
        """

    @property
    def owner(self) -> Any: ...
    @property
    def received(self) -> int: ...
    is_fast: bool
    waiting: bool
    needs_attention: bool
    ignores_input: bool
    dropped: bool
    prefix: bytes
    resp3: bool
    transport: Any
    seal: Callable[[bytes], bytes] | None
    descriptor: int
    queued: bool
    def receive(self, data: Buffer) -> None:
        """Feed input to the parser, and join the ready queue."""

    def enlist(self) -> None:
        """Join the ready queue, unless the buffer is queued already or not attached."""

    def wait(self) -> None:
        """Set ``waiting`` and clear ``is_fast``. The buffer needs attention unless ``is_fast`` was set."""

    def send(self, data: bytes, has_more: bool = False) -> int:
        """Write straight to the socket, unless the transport has bytes that wait. Returns how many went.

        Args:
            has_more: The system may hold the bytes until the next write, or until ``uncork``.
        """

    def uncork(self) -> None:
        """Let the bytes leave that the system holds because of ``has_more``."""

class Runs:
    """The runs of a batch. A run is the consecutive operations of one client buffer.

    Run k has the operations ``stops[k - 1]`` <= i < ``stops[k]``, and comes from ``lanes[k]``.
    """

    def __init__(self) -> None: ...
    @property
    def lanes(self) -> list[ClientBuffer]: ...
    @property
    def stops(self) -> list[int]: ...
    def add(self, lane: ClientBuffer, stop: int) -> None:
        """Add the run of a client buffer that ends at operation ``stop``."""

    def wait(self) -> None:
        """Call ``wait`` on the client buffer of each run."""

    def take_counts(self) -> tuple[list[tuple[str, int]], int, int]:
        """The statistics since the last call: (name, count) of the answered commands, hits, and misses."""

    def answer(
        self, numbers: Sequence[int], batch: Batch, now_ms: int = 0
    ) -> tuple[int, int, list[tuple[Any, bytes]], list[Any], list[int]]:
        """Send the replies of some runs, encoded as by ``encode_run``, straight to their sockets.

        Nothing blocks and no signal is raised. A waiting buffer returns to the fast path, unless it needs
        attention.

        Args:
            now_ms: Wall time, for what is left of a time to live.
        Returns:
            Five items. The first two count the answered commands and the sent bytes. The third lists each
            connection whose socket did not take all bytes, with the rest. The fourth lists the connections
            that need attention, and still wait. The fifth lists the runs that were not answered, because one
            of their operations was not done.
        Raises:
            ValueError: A run that does not exist, or a value out of bounds; nobody was answered.
        Cost: the system calls, and about 100 ns a client.
        """

def take_fast(
    lanes: list[ClientBuffer], batch: Batch, room: int, runs: Runs
) -> tuple[list[tuple[Any, int | ProtocolError]], int]:
    """Pull the fast-path commands of all client buffers into one batch, and add their runs to ``runs``.

    Returns:
        The connections that need more work, each with BATCH_FULL, COMMAND, ASIDE or its ProtocolError. Then
        the bytes that all buffers have received since they were last taken.
    Cost: about 100 ns a client besides its operations.
    """

def encode_run(batch: Batch, first: int, stop: int, resp3: bool, now_ms: int = 0) -> bytes:
    """Replies to the commands of operations ``first`` <= i < ``stop``.

    A command of which only a part lies there is answered as if it had only these keys.

    Raises:
        ValueError: An operation was not done: its status is neither OK nor NOTHING. Or a value is out of
            bounds.
    Cost: about 15 ns an operation of 100 bytes, 250 ns a call.
    """

def add_command(batch: Batch, prefix: bytes, arguments: list[bytes]) -> bool:
    """Add a command as ``Parser.pull`` does; False if it is no fast-path command, or does not fit."""

def commands_of(batch: Batch, first: int, stop: int) -> list[tuple[int, int, list[bytes]]]:
    """Turn operations back into commands: (first operation, stop, arguments) for each.

    A partial command is cut as by ``encode_run``. A SET gives its time to live in milliseconds.
    """

def bulk(value: Buffer) -> bytes:
    """Encode a bulk string."""

def array(items: Sequence[Buffer]) -> bytes:
    """Encode an array of items that are encoded already."""

def bulk_array(items: list[bytes]) -> bytes:
    """An array of bulk strings."""

def int_reply(number: int) -> bytes:
    """The reply of an int64."""

def decimal(number: int) -> bytes:
    """The digits of an int64."""

def stream_id(time_ms: int, sequence: int) -> bytes:
    """The text of a stream's id. Both parts are uint64."""

def stream_name(time_ms: int, sequence: int, mark: int) -> bytes:
    """The name of a stream's entry: the two parts of its id and a uint32, all big-endian."""
