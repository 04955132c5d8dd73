# This file has over 600 lines because it also documents the native kernel.
"""The Redis protocol, RESP2 and RESP3, as a pure parser and encoder. Edge cases follow Redis 7.

``api/resp/`` gives each connection a ``ClientBuffer`` (called a *lane* in lists). Buffers with input join a
``ReadyQueue``, ``take_fast`` parses them all into one batch, and ``Runs.answer`` sends the replies.

*Fast-path* commands run without Python objects. They are the reads, blind writes and updates that a ``Batch``
supports, and are parsed straight into the batch that all connections of a turn share. Each key is one
operation. A deleted key is two, because a LOOK before the DELETE finds values that only other replicas have.
Replies are encoded from the batch's results. Any other command is returned as a list of arguments.

A connection's input yields the same commands, operations and errors however it is fragmented. There are three
differences from Redis, all in input that no client sends:

- A line of more than 65536 bytes is always refused. Redis accepts it if its end arrives in the same read.
- A NUL in a line is an ordinary byte. Redis waits forever.
- A whole command has a size limit of its own.

The reference keeps an incomplete command, and parses it again from its start. ``resp_fast_path`` has the
encoders and the table of fast-path commands.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from sadik.errors import ProtocolError
from sadik.kernels.buffers import Buffer
from sadik.kernels.reference.batch import WRITES, Batch
from sadik.kernels.reference.resp_fast_path import (
    FAST_PATH,
    FORMS,
    ROWS,
    add_command,
    add_fast,
    array,
    bulk,
    bulk_array,
    check_prefix,
    commands_of,
    decimal,
    encode_run,
    fast_command,
    int_reply,
    integer,
    lookups,
    replies_to,
    stream_id,
    stream_name,
)

__all__ = [
    "BATCH_FULL",
    "COMMAND",
    "FAST_PATH",
    "NEED_INPUT",
    "SKIPPED",
    "ClientBuffer",
    "Parser",
    "ReadyQueue",
    "Runs",
    "add_command",
    "array",
    "bulk",
    "bulk_array",
    "commands_of",
    "decimal",
    "encode_run",
    "int_reply",
    "stream_id",
    "stream_name",
    "take_fast",
]


# Results of ``Parser.pull``.
NEED_INPUT: Final = 0
"""All input is parsed, except for an incomplete command."""
COMMAND: Final = 1
"""A command is in ``Parser.arguments``."""
BATCH_FULL: Final = 2
"""The next operation does not fit. Run the batch, and pull into a new one."""

# A further result of ``take_fast``.
SKIPPED: Final = 3
"""The client buffer was skipped, because its connection pulls the commands itself."""

LINE_BYTES_MAX = 65536
UNAUTHENTICATED_ELEMENTS_MAX = 10
UNAUTHENTICATED_BULK_BYTES_MAX = 16384

# A word of a line is bare bytes and perhaps one quoted part, which a space or the line's end must follow.
BARE = re.compile(rb"""[^ \t\r\n"']*""")
QUOTED = re.compile(rb"""(?:"((?:\\.|[^"\\])*+)"|'((?:\\'|[^'])*+)')(?=[ \t\r\n\v\f]|\Z)""", re.DOTALL)
ESCAPE = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)
CONTROL = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


class Parser:
    """An incremental parser of one connection's input. It scans no byte twice, and its memory is bounded.

    A bytes object is parsed in place, and released once it is fully read. An incomplete command holds at most
    about twice the bytes received for it, plus the objects of its finished elements, so merely declaring a
    large length allocates nothing. An idle parser holds at most 4 KiB.

    Args:
        bulk_bytes_max: The longest bulk string (``proto-max-bulk-len``). A longer one is a protocol error,
            raised before anything is allocated.
        request_bytes_max: The longest command as sent, headers included. A longer one is refused.
        arguments_max: The most elements in one command. One with more is refused.
    Raises:
        ValueError: A limit below 1, or ``arguments_max`` above 2**31 - 1.
    """

    arguments: list[bytes]
    """The command for which the last ``pull`` returned COMMAND (read-only). Its first item is the name sent.

    It is empty after COMMAND only if the command is refused. The caller may keep the list, because the next
    ``pull`` makes a new one.
    """
    refusal: str | None
    """The limit that the last pulled command exceeds, as an error text; or None (read-only).

    The parser has dropped that command, and continues after it.
    """
    authenticated: bool
    """True at first. While it is False, a command may have 10 elements of 16384 bytes at most."""
    reads_only: bool
    """False at first. While it is True, no write takes the fast path."""

    def __init__(self, bulk_bytes_max: int, request_bytes_max: int, arguments_max: int = 1048576) -> None:
        if bulk_bytes_max < 1 or request_bytes_max < 1 or not 1 <= arguments_max < 2**31:
            raise ValueError("bulk_bytes_max, request_bytes_max or arguments_max is out of range")
        self._bulk_bytes_max = bulk_bytes_max
        self._request_bytes_max = request_bytes_max
        self._arguments_max = arguments_max
        self.arguments = []
        self.refusal = None
        self.authenticated = True
        self.reads_only = False
        # The state of a refused command: the reason, the missing elements, and the bytes left to skip.
        self._excess = ""
        self._missing = self._left = 0
        self._input = bytearray()
        self._failure: str | None = None

    def feed(self, data: Buffer) -> None:
        """Add bytes from the socket to the input. After a protocol error they are dropped.

        A ``bytes`` object is kept without a copy if all earlier input has been pulled. Anything else is
        copied. Any amount may be fed before it is pulled, so the caller must limit it by checking
        ``buffered``.
        """
        if self._failure is None:
            self._input += memoryview(data).cast("B")

    def buffered(self) -> int:
        """The bytes of commands that are not pulled yet, including an incomplete one; 0 after an error."""
        return len(self._input)

    def pull(self, batch: Batch | None, prefix: bytes, operations_max: int) -> int:
        """Take the next commands from the input.

        Fast-path commands are added to ``batch`` until this call has added ``operations_max`` >= 0
        operations. Any other command, a full batch or the end of the input stops it earlier. A command takes
        the fast path if it is in ``FAST_PATH``, has valid arguments, and would fit into an empty batch. Valid
        arguments are keys of 1 to 65535 bytes, canonical integers, and a TTL of 1 to 2**48 milliseconds.
        Other commands are returned in ``arguments``. With ``batch=None`` all commands are, which is used in
        MULTI, before AUTH, and with client options.

        Args:
            prefix: ``bucket length | bucket``, the first part of each name. It is ignored without a batch.
        Returns:
            NEED_INPUT, COMMAND or BATCH_FULL. BATCH_FULL leaves the command in the input, so pulling again
            into the same batch, or with ``operations_max`` 0, returns BATCH_FULL again.
        Raises:
            ProtocolError: The text is Redis' own, without ``-ERR ``. It may contain any byte as the character
                of that number, so encode it as latin-1. An empty text means that the connection must be
                closed at once, without a reply (``POST`` and ``Host:``, a browser's cross-protocol request).
                Commands that this call added before the error are in the batch, and must be run and answered
                first. All other input is dropped, and every later call raises the same error.
            ValueError: ``prefix`` is not of that form, ``operations_max`` is negative, or the batch is
                linked; nothing was taken.
        Cost: about 50 ns per operation of 100 bytes, 200 ns per call.
        """
        if batch is not None:
            check_prefix(batch, prefix)
            if operations_max < 0:
                raise ValueError(f"operations_max must not be negative: {operations_max}")
        if self._failure is not None:
            raise ProtocolError(self._failure)
        self.arguments = []
        self.refusal = None
        try:
            return self._pull(batch, prefix, operations_max)
        except ProtocolError as error:
            self._failure = str(error)
            self._input = bytearray()
            raise

    def drop_fast(self) -> str:
        """Drop the next command without copying its arguments, and return its name in ``FAST_PATH``.

        The result is empty, and the command stays for ``pull``, if it is incomplete or not on the fast path.
        The same may happen for an irregular command, or one that ``pull`` has begun to parse.
        """
        trial = Parser(self._bulk_bytes_max, self._request_bytes_max, self._arguments_max)
        trial.feed(b"" if self._excess else self._input)
        with suppress(ProtocolError):
            if (command := trial._command()) and fast_command(command[0]):
                del self._input[: command[1]]
                return command[0][0].decode().lower()
        return ""

    def _pull(self, batch: Batch | None, prefix: bytes, operations_max: int) -> int:
        limit = operations_max + (batch.count if batch is not None else 0)
        while True:
            command = None if self._excess else self._command()
            if self._excess:
                if not self._skip():
                    return NEED_INPUT
                self.refusal, self._excess = self._excess, ""
                return COMMAND
            if command is None:
                return NEED_INPUT
            words, stop = command
            fast = fast_command(words) if batch is not None else None
            if fast is not None and self.reads_only and ROWS[fast.name].kind & WRITES:
                fast = None
            if batch is not None and fast is not None:
                added = add_fast(batch, prefix, limit, fast)
                if added is False:
                    return BATCH_FULL
                if added:
                    del self._input[:stop]
                    continue
            del self._input[:stop]
            if words and words[0].lower() in (b"post", b"host:"):
                raise ProtocolError("")
            if words:
                self.arguments = words
                return COMMAND

    def _refuse(self, stop: int, missing: int, text: str) -> None:
        """Refuse a command: drop its received elements, and the missing ones as they arrive."""
        del self._input[:stop]
        self._excess, self._missing = text, missing

    def _skip(self) -> bool:
        """Discard the received elements of a refused command. Returns True once all are gone."""
        while self._missing:
            if not self._left:
                header = self._bulk_header(0)
                if header is None:
                    return False
                stop, length = header
                del self._input[:stop]
                self._left = length + 2
            part = min(self._left, len(self._input))
            del self._input[:part]
            self._left -= part
            if self._left:
                return False
            self._missing -= 1
        return True

    def _command(self) -> tuple[list[bytes], int] | None:
        """Parse the first command, and return its words (maybe none) and its end. None if incomplete."""
        if not self._input:
            return None
        return self._multibulk() if self._input[:1] == b"*" else self._inline()

    def _inline(self) -> tuple[list[bytes], int] | None:
        stop = self._line_end(0, b"\n", "too big inline request")
        if stop is None:
            return None
        if stop + 1 > self._request_bytes_max:
            raise ProtocolError("Protocol error: too big request")
        line = bytes(self._input[:stop])
        words = split_line(line[:-1] if line.endswith(b"\r") else line)
        if words is None:
            raise ProtocolError("Protocol error: unbalanced quotes in request")
        return words, stop + 1

    def _multibulk(self) -> tuple[list[bytes], int] | None:
        words: list[bytes] = []
        stop = self._number_end(0, "mbulk")
        if stop is None:
            return None
        count = integer(bytes(self._input[1:stop]))
        if count is None or count >= 2**31:
            raise ProtocolError("Protocol error: invalid multibulk length")
        if count > UNAUTHENTICATED_ELEMENTS_MAX and not self.authenticated:
            raise ProtocolError("Protocol error: unauthenticated multibulk length")
        start = stop + 2
        if count > self._arguments_max:
            text = f"a command has {count} arguments; at most {self._arguments_max} are allowed"
            self._refuse(start, count, text)
            return None
        while len(words) < count:
            header = self._bulk_header(start)
            if header is None:
                return None
            start, length = header
            stop = start + length
            if stop + 2 > self._request_bytes_max:
                text = f"a command is longer than {self._request_bytes_max} bytes"
                self._refuse(start, count - len(words), text)
                self._left = length + 2
                return None
            if len(self._input) < stop + 2:
                return None
            words.append(bytes(self._input[start:stop]))
            start = stop + 2
        return words, start

    def _bulk_header(self, start: int) -> tuple[int, int] | None:
        """Parse a bulk string's header, and return its data's offset and length. None if incomplete."""
        stop = self._number_end(start, "bulk")
        if stop is None:
            return None
        if self._input[start] != ord("$"):
            character = chr(self._input[start]).replace("\r", " ").replace("\n", " ")
            raise ProtocolError(f"Protocol error: expected '$', got '{character}'")
        length = integer(bytes(self._input[start + 1 : stop]))
        if length is None or not 0 <= length <= self._bulk_bytes_max:
            raise ProtocolError("Protocol error: invalid bulk length")
        if length > UNAUTHENTICATED_BULK_BYTES_MAX and not self.authenticated:
            raise ProtocolError("Protocol error: unauthenticated bulk length")
        return stop + 2, length

    def _number_end(self, start: int, name: str) -> int | None:
        stop = self._line_end(start, b"\r", f"too big {name} count string")
        # The byte after the CR must have arrived, but is not checked.
        return None if stop is None or len(self._input) < stop + 2 else stop

    def _line_end(self, start: int, mark: bytes, too_big: str) -> int | None:
        stop = self._input.find(mark, start, start + LINE_BYTES_MAX + 1)
        if stop < 0 and len(self._input) - start > LINE_BYTES_MAX:
            raise ProtocolError(f"Protocol error: {too_big}")
        return None if stop < 0 else stop


def split_line(line: bytes) -> list[bytes] | None:
    """Words of an inline command as a shell would split them; None when quotes are unbalanced."""
    words = []
    # bytes.lstrip takes the same six characters for space as C does.
    while line := line.lstrip():
        bare = BARE.match(line)
        assert bare is not None
        word, line = bare[0], line[bare.end() :]
        if line[:1] in (b'"', b"'"):
            quoted = QUOTED.match(line)
            if quoted is None:
                return None
            if quoted[1] is not None:
                word += ESCAPE.sub(unescape, quoted[1])
            else:
                word += quoted[2].replace(b"\\'", b"'")
            line = line[quoted.end() :]
        words.append(word)
    return words


def unescape(escape: re.Match[bytes]) -> bytes:
    if escape[1] is not None:
        return bytes.fromhex(escape[1].decode())
    return CONTROL.get(escape[2], escape[2])


class ReadyQueue:
    """The client buffers of one server that have input, in the order of arrival.

    Attributes:
        missing: The number of expected buffers that are not in the queue yet.
        is_received: Whether the first buffer joined through ``receive``, rather than ``enlist`` (read-only).
    """

    def __init__(self, first: Callable[[], object], complete: Callable[[], object]) -> None:
        """Create an empty queue.

        Args:
            first: Called when a buffer joins the empty queue.
            complete: Called when the last missing buffer joins, unless the queue was empty.
        """
        self._first = first
        self._complete = complete
        self.is_received = False
        self._lanes: list[ClientBuffer] = []
        self._expected: list[ClientBuffer] = []

    @property
    def missing(self) -> int:
        return len(self._expected)

    def __len__(self) -> int:
        return len(self._lanes)

    def expect(self, lanes: list[ClientBuffer]) -> None:
        """Count these buffers as missing until they join the queue, or until the next ``take``."""
        for lane in lanes:
            if lane not in self._lanes and lane not in self._expected:
                self._expected.append(lane)

    def forget(self) -> None:
        """Stop expecting the missing buffers."""
        self._expected = []

    def take(self) -> list[ClientBuffer]:
        """Remove and return all queued buffers. They may join again, and none is expected any more."""
        taken, self._lanes, self._expected = self._lanes, [], []
        return taken

    def _enter(self, lane: ClientBuffer, is_received: bool) -> None:
        if lane in self._lanes:
            return
        self._lanes.append(lane)
        expected = lane in self._expected
        if expected:
            self._expected.remove(lane)
        if len(self._lanes) == 1:
            self.is_received = is_received
            self._first()
        elif expected and not self._expected:
            self._complete()


class ClientBuffer(Parser):
    """A connection's parser, which joins the server's ready queue when it has input.

    The event loop calls ``receive`` directly, so input runs no Python code of Sadik.

    Attributes:
        is_fast: ``take_fast`` may pull from this buffer. It is False at first, and while the connection
            handles commands itself.
        waiting: Commands are in flight. Nothing is pulled until they are answered.
        needs_attention: The connection sets this to regain control after the reply. ``Runs.answer`` then
            reports the connection, and does not set ``is_fast`` again.
        ignores_input: Input is dropped from now on. ``dropped`` is set once that has happened.
        prefix: As in ``pull``.
        resp3: Replies are RESP3.
        transport: The connection's asyncio transport.
        descriptor: The transport's stream socket, or -1. Replies are written straight to it, unless
            ``transport.is_closing()`` or the transport has buffered data.
        queued: The transport may have buffered data. Whoever writes to the transport sets this, and ``send``
            clears it if ``transport.get_write_buffer_size()`` is 0.
        seal: Encrypts the direct replies of a TLS connection. Bytes that the socket does not take are written
            to ``transport``.
        owner: The connection, or None before ``attach`` (read-only).
        received: The number of bytes received so far (read-only).
    """

    prefix: bytes

    def __init__(self, bulk_bytes_max: int, request_bytes_max: int, arguments_max: int = 1048576) -> None:
        super().__init__(bulk_bytes_max, request_bytes_max, arguments_max)
        self.owner: Any = None
        self.is_fast = self.waiting = self.needs_attention = self.ignores_input = self.dropped = False
        self.prefix = b""
        self.resp3 = False
        self.transport: Any = None
        self.seal: Callable[[bytes], bytes] | None = None
        self.descriptor = -1
        self.queued = False
        self.received = 0
        self._counted = 0
        self._line: ReadyQueue | None = None

    def attach(self, owner: Any, line: ReadyQueue) -> None:
        """Attach the buffer to its connection and its server.

        Args:
            owner: The connection, which ``take_fast`` returns.
            line: The server's ready queue.
        """
        self.owner = owner
        self._line = line

    def receive(self, data: Buffer) -> None:
        """Feed input to the parser, and join the ready queue."""
        if self.ignores_input:
            self.dropped = True
            return
        self.feed(data)
        self.received += len(memoryview(data))
        if self._line is not None:
            self._line._enter(self, True)

    def enlist(self) -> None:
        """Join the ready queue, unless the buffer is queued already or not attached."""
        if self._line is not None:
            self._line._enter(self, False)

    def wait(self) -> None:
        """Set ``waiting`` and clear ``is_fast``. The buffer needs attention unless ``is_fast`` was set."""
        self.waiting = True
        self.needs_attention = not self.is_fast
        self.is_fast = False

    def uncork(self) -> None:
        """Flush the bytes that the socket holds back because of ``has_more``."""
        # The reference's ``send`` holds no bytes back.

    def send(self, data: bytes, has_more: bool = False) -> int:
        """Write straight to the socket, unless the transport has buffered data. Returns the bytes sent.

        Args:
            has_more: The system may hold the bytes until the next write, or until ``uncork``.
        """
        if self.descriptor < 0 or self.transport.is_closing():
            return 0
        self.queued = self.queued and self.transport.get_write_buffer_size() > 0
        if self.queued:
            return 0
        sealed = data if self.seal is None else self.seal(data)
        try:
            sent = write_now(self.descriptor, sealed)
        except OSError:
            sent = 0
        if self.seal is None:
            return sent
        if sent < len(sealed):
            self.queued = True
            self.transport.write(sealed[sent:])
        return len(data)


def write_now(descriptor: int, data: bytes) -> int:
    """Write as many bytes as the socket takes at once. Python ignores SIGPIPE."""
    blocking = os.get_blocking(descriptor)
    os.set_blocking(descriptor, False)
    try:
        return os.write(descriptor, data)
    finally:
        os.set_blocking(descriptor, blocking)


class Runs:
    """The runs of a batch. A run is the consecutive operations of one client buffer.

    Run k has the operations ``stops[k - 1]`` <= i < ``stops[k]``, and comes from ``lanes[k]``. Both
    attributes are read-only.
    """

    def __init__(self) -> None:
        self.lanes: list[ClientBuffer] = []
        self.stops: list[int] = []
        self._counts: dict[str, int] = {}
        self._hits = self._misses = 0

    def add(self, lane: ClientBuffer, stop: int) -> None:
        """Add the run of a client buffer that ends at operation ``stop``."""
        self.lanes.append(lane)
        self.stops.append(stop)

    def wait(self) -> None:
        """Call ``wait`` on the client buffer of each run."""
        for lane in self.lanes:
            lane.wait()

    def take_counts(self) -> tuple[list[tuple[str, int]], int, int]:
        """The statistics since the last call: (name, count) of the answered commands, hits, and misses."""
        counts = [(form.split()[0], self._counts[form]) for form in FORMS if form in self._counts]
        result = counts, self._hits, self._misses
        self._counts, self._hits, self._misses = {}, 0, 0
        return result

    def answer(
        self, numbers: Sequence[int], batch: Batch, now_ms: int = 0
    ) -> tuple[int, int, list[tuple[Any, bytes]], list[Any], list[int]]:
        """Send the replies of some runs, encoded as by ``encode_run``, straight to their sockets.

        Nothing blocks and no signal is raised. A waiting buffer returns to the fast path, unless it needs
        attention.

        Args:
            now_ms: The wall-clock time, for remaining TTLs.
        Returns:
            Five items. The first two count the answered commands and the sent bytes. The third lists each
            connection whose socket did not take all bytes, with the rest. The fourth lists the connections
            that need attention, and still wait. The fifth lists the runs that were not answered, because one
            of their operations was not done.
        Raises:
            ValueError: A run does not exist, or a value is out of bounds. No client was answered.
        Cost: the system calls, and about 100 ns per client.
        """
        if not all(0 <= number < len(self.lanes) for number in numbers):
            raise ValueError(f"run index out of range: the batch has {len(self.lanes)} runs of commands")
        spans = [(self.stops[number - 1] if number else 0, self.stops[number]) for number in numbers]
        # All replies are encoded first, so that an invalid run raises before any client is answered.
        replies = [
            replies_to(batch, *span, self.lanes[number].resp3, now_ms)
            for number, span in zip(numbers, spans, strict=True)
        ]
        commands = sent = 0
        rest, need_attention, unanswered = [], [], []
        for number, (first, stop), run in zip(numbers, spans, replies, strict=True):
            if run is None:
                unanswered.append(number)
                continue
            lane = self.lanes[number]
            data = b"".join(reply for _, reply in run)
            taken = lane.send(data)
            sent += taken
            commands += len(run)
            for name, _ in run:
                self._counts[name] = self._counts.get(name, 0) + 1
            hits, misses = lookups(batch, first, stop)
            self._hits += hits
            self._misses += misses
            if taken < len(data):
                rest.append((lane.owner, data[taken:]))
            if lane.waiting and lane.needs_attention:
                need_attention.append(lane.owner)
            elif lane.waiting:
                lane.waiting, lane.is_fast = False, True
        return commands, sent, rest, need_attention, unanswered


def take_fast(
    lanes: list[ClientBuffer], batch: Batch, operations_max: int, runs: Runs
) -> tuple[list[tuple[Any, int | ProtocolError]], int]:
    """Pull the fast-path commands of all client buffers into one batch, and add their runs to ``runs``.

    Returns:
        The connections that need more work, each with BATCH_FULL, COMMAND, SKIPPED or its ProtocolError. Then
        the bytes that all buffers have received since they were last taken.
    Cost: about 100 ns per client besides its operations.
    """
    others: list[tuple[Any, int | ProtocolError]] = []
    received = 0
    for lane in lanes:
        received += lane.received - lane._counted
        lane._counted = lane.received
        result: int | ProtocolError = SKIPPED
        if lane.is_fast:
            before = batch.count
            try:
                result = lane.pull(batch, lane.prefix, operations_max)
            except ProtocolError as error:
                result = error
            if batch.count > before:
                runs.add(lane, batch.count)
        if result != NEED_INPUT:
            others.append((lane.owner, result))
    return others, received
