"""The fast-path commands of the reference kernel ``resp``: their operations and their replies.

``ROWS`` describes each command. ``fast_command`` validates a command's arguments, ``add_fast`` appends its
operations to a batch, and ``replies_to`` encodes the reply from their results. ``commands_of`` rebuilds the
arguments from the operations, for a command that its handler must run after all.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

from sadik.kernels.buffers import Buffer
from sadik.kernels.reference.batch import (
    ADD,
    APPEND,
    CLAIM,
    CONTEXT_GET,
    CONTEXT_PUT,
    CONTEXTS,
    DELETE,
    GET,
    KEY,
    LOOK,
    MAKE,
    NOTHING,
    OK,
    SCORE,
    SET,
    WITH_TEXT,
    WRITES,
    Batch,
    bucket_length,
    column_of,
    item,
    numbers,
)

KEY_BYTES_MAX = 65535
NAME_BYTES_MAX = 65793
TTL_MS_MAX = 2**48

SCORED = -1
DECIMAL = re.compile(rb"-?(?:[0-9]+\.?[0-9]*|\.[0-9]+)")

INTEGER = re.compile(rb"0|-?[1-9][0-9]*")


class Row(NamedTuple):
    """A fast-path command.

    Attributes:
        arguments: The number of arguments, including the name; 0 for any number of keys.
        step: The distance from one key to the next.
        value: The distance from a key to its value; 0 for none, SCORED for a score before its element.
        kind: The operation on each key. A LOOK precedes a DELETE, and a GET follows an ADD.
        reply: The form of the reply, a case of ``reply_to``.
        unit: The milliseconds in a unit of the TTL, or the sign of an increment.
        element: The kind of the collection, or 0. ``step`` is then the distance between elements, and a SET
            is preceded by a LOOK.
    """

    arguments: int
    step: int
    value: int
    kind: int
    reply: str
    unit: int = 0
    element: int = 0

    @property
    def first(self) -> int:
        """The index of the argument with the first key, or with the first element or score."""
        return 2 if self.element else 1

    @property
    def leading(self) -> tuple[int, ...]:
        """The operations on a collection's key, which precede those on its elements."""
        if not self.element:
            return ()
        return (KEY, MAKE) if self.kind in (SET, ADD, SCORE) else (KEY,)

    @property
    def kinds(self) -> tuple[int, ...]:
        """The operations on each key, or on each element."""
        if self.kind == ADD:
            return ADD, GET
        return (
            (LOOK, self.kind) if self.kind == DELETE or (self.kind == SET and self.element) else (self.kind,)
        )


_SET, _HASH, _SORTED = 1, 2, 3
_PUT_HEADER, _SIBLING = struct.Struct("<II?"), struct.Struct("<QQqBHI")

ROWS = {
    "get": Row(2, 1, 0, GET, "value"),
    "set": Row(3, 1, 1, SET, "done"),
    "setex": Row(4, 1, 2, SET, "done", 1000),
    "psetex": Row(4, 1, 2, SET, "done", 1),
    "mset": Row(0, 2, 1, SET, "done"),
    "mget": Row(0, 1, 0, GET, "values"),
    "getrange": Row(4, 1, 0, GET, "range"),
    "substr": Row(4, 1, 0, GET, "range"),
    "del": Row(0, 1, 0, DELETE, "count"),
    "unlink": Row(0, 1, 0, DELETE, "count"),
    "exists": Row(0, 1, 0, LOOK, "count"),
    "touch": Row(0, 1, 0, LOOK, "count"),
    "strlen": Row(2, 1, 0, LOOK, "length"),
    "type": Row(2, 1, 0, LOOK, "type"),
    "ttl": Row(2, 1, 0, LOOK, "ttl"),
    "pttl": Row(2, 1, 0, LOOK, "pttl"),
    "expiretime": Row(2, 1, 0, LOOK, "expiretime"),
    "pexpiretime": Row(2, 1, 0, LOOK, "pexpiretime"),
    "incr": Row(2, 1, 0, ADD, "sum", 1),
    "decr": Row(2, 1, 0, ADD, "sum", -1),
    "incrby": Row(3, 1, 1, ADD, "sum", 1),
    "decrby": Row(3, 1, 1, ADD, "sum", -1),
    "hincrby": Row(4, 1, 1, ADD, "sum", 1, _HASH),
    "hset": Row(0, 2, 1, SET, "added", 0, _HASH),
    "hmset": Row(0, 2, 1, SET, "done", 0, _HASH),
    "hget": Row(3, 1, 0, GET, "value", 0, _HASH),
    "hmget": Row(0, 1, 0, GET, "values", 0, _HASH),
    "hexists": Row(3, 1, 0, LOOK, "count", 0, _HASH),
    "hstrlen": Row(3, 1, 0, LOOK, "length", 0, _HASH),
    "hdel": Row(0, 1, 0, DELETE, "count", 0, _HASH),
    "sadd": Row(0, 1, 0, SET, "added", 0, _SET),
    "srem": Row(0, 1, 0, DELETE, "count", 0, _SET),
    "sismember": Row(3, 1, 0, LOOK, "count", 0, _SET),
    "smismember": Row(0, 1, 0, LOOK, "flags", 0, _SET),
    "zadd": Row(0, 2, SCORED, SET, "added", 0, _SORTED),
    "zrem": Row(0, 1, 0, DELETE, "count", 0, _SORTED),
    "zincrby": Row(4, 2, SCORED, SCORE, "score", 0, _SORTED),
    "append": Row(3, 1, 1, APPEND, "number"),
    "setnx": Row(3, 1, 1, CLAIM, "count"),
    "sadik.get": Row(2, 1, 0, CONTEXT_GET, "siblings"),
    "sadik.put": Row(4, 1, 2, CONTEXT_PUT, "context"),
    "sadik.del": Row(3, 1, 0, CONTEXT_PUT, "context"),
    "set nx": Row(4, 1, 1, CLAIM, "claimed"),
}
FORMS = tuple(ROWS)
FAST_PATH: Final[tuple[str, ...]] = tuple(form.split()[0] for form in FORMS)
"""Names of the fast-path commands, in the order of their numbers in ``Batch.commands``.
SET has a second number, for its form with NX."""


class FastCommand(NamedTuple):
    """A parsed fast-path command: its keys or elements, and its other arguments."""

    name: str
    key: bytes
    items: list[bytes]
    values: list[bytes]
    ttl_ms: int
    span: bytes


def integer(text: bytes) -> int | None:
    """A canonical int64, or None."""
    # Python refuses to convert thousands of digits, and 20 characters hold every int64.
    if len(text) > 20 or not INTEGER.fullmatch(text):
        return None
    number = int(text)
    return number if -(2**63) <= number < 2**63 else None


def is_decimal(text: bytes) -> bool:
    """Whether a text is a decimal number of up to 15 digits."""
    return bool(DECIMAL.fullmatch(text)) and len(text.strip(b"-").replace(b".", b"")) <= 15


def fast_command(words: list[bytes]) -> FastCommand | None:
    """Parse a fast-path command; None for any other command."""
    name = words[0].decode("latin-1").lower() if words else ""
    if name not in FAST_PATH:
        return None
    if name == "set" and len(words) in (4, 6):
        at = next((at for at in (3, len(words) - 1) if words[at].lower() == b"nx"), None)
        if at is None:
            return None
        name, words = "set nx", words[:at] + words[at + 1 :]
    row, count = ROWS[name], len(words)
    has_time = name in ("set", "set nx") and count == 5
    if row.arguments not in (0, count) and not has_time and name != "set nx":
        return None
    if not row.arguments and (count <= row.first or (count - row.first) % row.step):
        return None
    first = row.first + (row.value == SCORED)
    indexes = range(first, first + 1 if row.arguments else count, row.step)
    keys = [words[1]] if row.element else [words[at] for at in indexes]
    if not all(1 <= len(key) <= KEY_BYTES_MAX for key in keys):
        return None
    if max(len(words[at]) for at in indexes) > KEY_BYTES_MAX:
        return None
    span: list[int | None] = []
    ttl_ms, unit = -1, 0 if row.kind == ADD else row.unit
    values = [words[at + row.value] if row.value else b"" for at in indexes]
    if row.kind == ADD:
        amount = integer(words[-1]) if row.value else 1
        if amount is None or amount * row.unit == 2**63:
            return None
        values = [bytes(column_of("q", [amount * row.unit]))]
    elif row.value == SCORED:
        if not all(map(is_decimal, values)):
            return None
        if row.kind == SET:
            # A zero has no sign.
            values = [struct.pack("=d", float(text) + 0.0) for text in values]
    elif row.kind == CONTEXT_PUT:
        values = [_PUT_HEADER.pack(len(words[2]), 0, not row.value) + words[2] + values[0]]
    elif row.reply == "range":
        span = [integer(word) for word in words[2:]]
    elif has_time:
        unit = {b"ex": 1000, b"px": 1}.get(words[3].lower(), 0)
        if not unit:
            return None
    if unit:
        number = integer(words[4 if has_time else 2])
        if number is None or not 1 <= number <= TTL_MS_MAX // unit:
            return None
        ttl_ms = number * unit
    if None in span:
        return None
    ends = bytes(column_of("q", [end for end in span if end is not None]))
    return FastCommand(
        name, words[1] if row.element else b"", [words[at] for at in indexes], values, ttl_ms, ends
    )


def add_fast(batch: Batch, prefix: bytes, limit: int, command: FastCommand) -> bool | None:
    """Add a fast-path command; False if the batch is too full, and None if even an empty one is too small."""
    row, number = ROWS[command.name], FORMS.index(command.name)
    names = [prefix + len(key).to_bytes(2, "big") + key for key in command.items]
    operations = [row.kinds] * len(names)
    key = prefix + len(command.key).to_bytes(2, "big") + command.key
    if row.element:
        names = [key, *(key + bytes([row.element]) + element for element in command.items)]
        operations = [row.leading, *operations]
    values = [b""] * (len(names) - len(command.values)) + command.values
    if MAKE in row.leading:
        values[0] = bytes([row.element])
    size = sum(map(len, (*names, *command.values, command.span)))
    count = sum(map(len, operations))
    if size > batch.bytes_max or count > batch.operations_max or max(map(len, names)) > NAME_BYTES_MAX:
        return None
    if (
        batch.count >= limit
        or batch.count + count > batch.operations_max
        or batch.used + size > batch.bytes_max
    ):
        return False
    assert isinstance(batch.data, bytearray), "cannot add operations to a batch that borrows its data buffer"
    first = count << 8
    for name, value, kinds in zip(names, values, operations, strict=True):
        start = len(batch.data)
        batch.data += name + value + command.span
        used = batch.used + len(name) + len(value) + len(command.span)
        for kind in kinds:
            # Only the write carries the value as its payload. Even an empty one starts right after the name.
            payload = (start + len(name), len(value)) if kind & WRITES else (0, 0)
            ttl_ms = command.ttl_ms if kind in (SET, CLAIM) else -1
            batch._record(kind, bytes(16), (start, len(name)), payload, ttl_ms, first | number)
            first = 0
        batch.used = used
    return True


def check_prefix(batch: Batch, prefix: bytes) -> None:
    """Raise unless the batch can take fast-path commands with this bucket prefix."""
    if not 2 <= len(prefix) <= 256 or prefix[0] != len(prefix) - 1:
        raise ValueError("prefix must be a length byte followed by a bucket name")
    if batch._linked:
        raise ValueError("cannot add operations to a batch after link()")


def add_command(batch: Batch, prefix: bytes, arguments: list[bytes]) -> bool:
    """Add a command as ``Parser.pull`` does; False if it is no fast-path command, or does not fit."""
    check_prefix(batch, prefix)
    command = fast_command(arguments)
    return command is not None and bool(add_fast(batch, prefix, 2**31 - 1, command))


def command_stop(batch: Batch, i: int, stop: int) -> int:
    """The end of the command that begins at operation ``i``. Inside a command, the end of that key."""
    command = item(batch.commands, "i", i)
    return min(i + (command >> 8 or len(ROWS[FORMS[command & 255]].kinds)), stop)


def replies_to(
    batch: Batch, first: int, stop: int, resp3: bool, now_ms: int
) -> list[tuple[str, bytes]] | None:
    """Return (command name, reply) for each command of a run, or None if one did not complete."""
    batch._check()
    batch._check_stretch(first, stop)
    replies = []
    while first < stop:
        number = item(batch.commands, "i", first) & 255
        if number >= len(FORMS):
            return None
        end_of_command = command_stop(batch, first, stop)
        results = values_of(batch, first, end_of_command, ROWS[FORMS[number]])
        if results is None:
            return None
        replies.append(
            (FORMS[number], reply_to(batch, first, ROWS[FORMS[number]].reply, results, resp3, now_ms))
        )
        first = end_of_command
    return replies


def lookups(batch: Batch, first: int, stop: int) -> tuple[int, int]:
    """The hits and the misses of a run's read commands."""
    results = [
        batch.status[i] == OK and (batch.kinds[i] != CONTEXT_GET or any(batch.value(i)[2:4]))
        for i in range(first, stop)
        if not (row := ROWS[FORMS[item(batch.commands, "i", i) & 255]]).kind & WRITES
        and (batch.kinds[i] == KEY or not row.element)
    ]
    return results.count(True), results.count(False)


def values_of(batch: Batch, first: int, stop: int, row: Row) -> list[bytes | None] | None:
    """The result for each key of a command; None if an operation was not done."""
    starts, lengths = numbers(batch.value_starts, "q"), numbers(batch.value_lengths, "q")
    values: list[bytes | None] = []
    if row.element and batch.kinds[first] == KEY:
        leading = batch.kinds[first : min(first + len(row.leading), stop)]
        if (
            leading != bytes(row.leading)[: len(leading)]
            or max(batch.status[first : first + len(leading)]) > NOTHING
        ):
            return None
        first += len(row.leading)
    if stop - first < len(row.kinds):
        return None
    for i in range(first, stop):
        wanted = row.kinds[(i - first) % len(row.kinds)]
        worst = OK if wanted in (SET, ADD, APPEND, SCORE) or wanted & CONTEXTS else NOTHING
        if batch.kinds[i] != wanted or batch.status[i] > worst:
            return None
        if batch.status[i] == NOTHING:
            values.append(None)
        elif wanted not in (GET, LOOK, APPEND, SCORE, CONTEXT_GET, CONTEXT_PUT):
            values.append(b"")
        else:
            if starts[i] < 0 or lengths[i] < 0 or starts[i] + lengths[i] > len(batch.values):
                raise ValueError("value is out of bounds of the values buffer")
            if wanted == LOOK and lengths[i] != 16:
                raise ValueError(f"invalid LOOK result: expected 16 bytes, got {lengths[i]}")
            values.append(bytes(batch.values[starts[i] : starts[i] + lengths[i]]))
    if row.kinds == (ADD, GET):
        return values[1::2]
    if row.kinds == (LOOK, SET):
        return values[::2]
    if row.kind != DELETE:
        return values
    # A delete counts if the LOOK found a value on any replica, or else if the DELETE found one locally.
    return [
        here if elsewhere is None else elsewhere
        for elsewhere, here in zip(values[::2], values[1::2], strict=False)
    ]


def reply_to(
    batch: Batch, first: int, reply: str, found: list[bytes | None], resp3: bool, now_ms: int
) -> bytes:
    """The reply to one command."""
    nil = b"_\r\n" if resp3 else b"$-1\r\n"
    items = [nil if value is None else bulk(value) for value in found] if reply in ("value", "values") else []
    value = found[0]
    match reply:
        case "done":
            return b"+OK\r\n"
        case "value":
            return items[0]
        case "values":
            return array(items)
        case "siblings":
            return siblings_reply(value or b"")
        case "context":
            return bulk(value) if value else nil
        case "claimed":
            return nil if value is None else b"+OK\r\n"
        case "sum" | "number":
            return b":" + (value or b"") + b"\r\n"
        case "score":
            return b"," + (value or b"") + b"\r\n" if resp3 else bulk(value or b"")
        case "added":
            return b":%d\r\n" % found.count(None)
        case "flags":
            return array([b":%d\r\n" % (result is not None) for result in found])
        case "count":
            return b":%d\r\n" % sum(result is not None for result in found)
        case "range":
            return bulk(cut(value or b"", *range_of(batch, first)))
        case "type":
            return b"+none\r\n" if value is None else b"+string\r\n"
        case "length":
            return b":%d\r\n" % (0 if value is None else numbers(value, "q")[1])
    if value is None:
        return b":-2\r\n"
    time_ms = numbers(value, "q")[0]
    if time_ms < 0:
        return b":-1\r\n"
    if reply in ("ttl", "pttl"):
        time_ms = max(time_ms - now_ms, 0)
    if reply in ("ttl", "expiretime") and time_ms <= 2**63 - 1 - 500:
        time_ms = (time_ms + 500) // 1000
    return b":%d\r\n" % time_ms


def siblings_reply(answer: bytes) -> bytes:
    """The reply of SADIK.GET: the context, and each sibling's value, timestamp and expiry."""
    size, count = struct.unpack_from("<HH", answer.ljust(4))
    at, siblings = 4 + size, list[bytes]()
    while len(siblings) < count and at + _SIBLING.size <= len(answer):
        _, timestamp, expiry, _, skipped, length = _SIBLING.unpack_from(answer, at)
        at += _SIBLING.size + skipped + length
        siblings.append(
            array([bulk(answer[at - length : at]), int_reply(timestamp >> 16), int_reply(expiry)])
        )
    if len(siblings) < count or at > len(answer):
        raise ValueError("value is out of bounds of the values buffer")
    return array([bulk(answer[4 : 4 + size]), array(siblings)])


def range_of(batch: Batch, i: int) -> list[int]:
    """The (start, end) of a GETRANGE, which are stored in the batch's data right after the name."""
    stop = item(batch.name_starts, "q", i) + item(batch.name_lengths, "q", i)
    if stop < 0 or stop + 16 > len(batch.data):
        raise ValueError("GETRANGE arguments are out of bounds of the batch's data")
    return numbers(batch.data[stop : stop + 16], "q")


def cut(value: bytes, first: int, last: int) -> bytes:
    """The part of a value for GETRANGE. Both ends are included, and negative ones count from the end."""
    if first < 0 and last < 0 and first > last:
        return b""
    first, last = (max(end + len(value), 0) if end < 0 else end for end in (first, last))
    return value[first : last + 1]


def encode_run(batch: Batch, first: int, stop: int, resp3: bool, now_ms: int = 0) -> bytes:
    """Replies to the commands of operations ``first`` <= i < ``stop``.

    A command that lies only partly in this range is answered as if it had only those keys.

    Raises:
        ValueError: An operation was not done: its status is neither OK nor NOTHING. Or a value is out of
            bounds.
    Cost: about 15 ns per operation of 100 bytes, 250 ns per call.
    """
    replies = replies_to(batch, first, stop, resp3, now_ms)
    if replies is None:
        raise ValueError("an operation has no result yet")
    return b"".join(reply for _, reply in replies)


def commands_of(batch: Batch, first: int, stop: int) -> list[tuple[int, int, list[bytes]]]:
    """Turn operations back into commands: (first operation, stop, arguments) for each.

    A partial command is cut as by ``encode_run``. A SET gives its TTL in milliseconds.
    """
    batch._check_stretch(first, stop)
    commands = []
    while first < stop:
        command_end = command_stop(batch, first, stop)
        name = FORMS[item(batch.commands, "i", first) & 255]
        row = ROWS[name]
        words = [name.split()[0].upper().encode()]
        start, key_end = first, 0
        if row.element:
            # A partial command begins with an element, so take the key from the element's name.
            address = batch.name(first)
            key_end = bucket_length(address) + 3
            words.append(address[key_end : key_end + int.from_bytes(address[key_end - 2 : key_end], "big")])
            key_end += len(words[1]) + 1
            start += len(row.leading) if batch.kinds[first] == KEY else 0
        for i in range(start, command_end, len(row.kinds)):
            address = batch.name(i)
            if row.kind == SCORE:
                words.append(batch.payload(i))
            elif row.value == SCORED:
                words.append(b"%r" % struct.unpack("=d", batch.payload(i + 1)))
            words.append(address[key_end or bucket_length(address) + 3 :])
            if row.kind == CONTEXT_PUT:
                payload = batch.payload(i)
                end = _PUT_HEADER.size + int.from_bytes(payload[:4], "little")
                words += [payload[_PUT_HEADER.size : end], payload[end:]][: row.arguments - 2]
            elif row.kind in WITH_TEXT and row.value > 0:
                words.append(batch.payload(i + len(row.kinds) - 1))
            elif row.kind == ADD:
                # INCR, DECR and DECRBY all become INCRBY.
                words[0] = b"HINCRBY" if key_end else b"INCRBY"
                words.append(b"%d" % numbers(batch.payload(i), "q")[0])
        if row.reply == "claimed":
            words.append(b"NX")
        if (row.kind == SET and row.arguments) or row.reply == "claimed":
            words[0] = b"SET"
            ttl_ms = item(batch.ttl_ms, "q", first)
            if ttl_ms >= 0:
                words += [b"PX", b"%d" % ttl_ms]
        elif row.reply == "range":
            words += [b"%d" % end for end in range_of(batch, first)]
        commands.append((first, command_end, words))
        first = command_end
    return commands


def bulk(value: Buffer) -> bytes:
    """Encode a bulk string."""
    data = bytes(memoryview(value))
    return b"$%d\r\n%b\r\n" % (len(data), data)


def array(items: Sequence[Buffer]) -> bytes:
    """Encode an array of items that are encoded already."""
    return b"*%d\r\n" % len(items) + b"".join(items)


def bulk_array(items: list[bytes]) -> bytes:
    """An array of bulk strings."""
    return array([bulk(item) for item in items])


def int_reply(number: int) -> bytes:
    """The reply of an int64."""
    return b":%b\r\n" % decimal(number)


def decimal(number: int) -> bytes:
    """The digits of an int64."""
    return b"%d" % number


def stream_id(time_ms: int, sequence: int) -> bytes:
    """The text of a stream's id. Both parts are uint64."""
    return b"%d-%d" % (time_ms, sequence)


def stream_name(time_ms: int, sequence: int, mark: int) -> bytes:
    """The name of a stream's entry: the two parts of its id and a uint32, all big-endian."""
    return time_ms.to_bytes(8, "big") + sequence.to_bytes(8, "big") + mark.to_bytes(4, "big")
