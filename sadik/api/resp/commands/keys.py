"""Commands on keys of any type (DEL, EXISTS, TYPE) and on all keys of a bucket (SCAN, KEYS, FLUSHDB).

SCAN walks the digests in order, so its cursor needs no state on the node and survives restarts. DBSIZE may
count expired keys until their space is reclaimed.

A client of Redis Cluster sends SCAN, KEYS and DBSIZE to each node, and joins the replies. So on its port a
node answers for its own slots.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sadik.api.audit import audited
from sadik.api.resp.commands.arguments import SYNTAX_ERROR, as_text, is_integer, option_word, parse_integer
from sadik.api.resp.commands.call import (
    BY_FLAGS,
    AwaitedHandler,
    Call,
    Command,
    CommandError,
    Handler,
    Session,
)
from sadik.api.resp.commands.containers import container
from sadik.api.resp.commands.glob import matcher
from sadik.api.resp.replies import bulk
from sadik.api.resp.values import OK, Encoded, Reply, Status, plain
from sadik.ids import stamp_ms
from sadik.kernels import typed, versions
from sadik.node.key_placement import DATABASES
from sadik.node.rights import Right
from sadik.node.whole_buckets.listing import CURSOR_BITS, Partitions

SCAN_COUNT_DEFAULT: Final = 10
SCAN_COUNT_MAX: Final = 10_000
"""Keys of one call, whatever COUNT says."""
KEYS_PAGE: Final = 2000
_PART_BYTES: Final = 64 * 1024
"""Of a reply to KEYS, which is sent in parts of about this size or of a page."""
NUMBERED_BUCKETS: Final = len(DATABASES)
"""Databases of Redis: SELECT 0 to 15 take the buckets ``0`` to ``15``."""
_EMBEDDED_BYTES_MAX: Final = 44
"""The longest string that Redis keeps within its object."""
_INT32_MIN: Final = -(1 << 31)
_INT32_MAX: Final = (1 << 31) - 1


TYPE_NAMES: Final = ("string", "set", "hash", "zset", "list", "stream")
"""As TYPE gives them, by the kind of a collection's elements."""


def delete(call: Call) -> Reply:
    """DEL and UNLINK key [key ...]: the number of keys that had a value, even beside a newer delete."""
    deleted = 0
    for record in call.records:
        if record.exists if record.kind else record.siblings():
            record.delete()
            deleted += 1
    return deleted


def sum_replies(replies: Sequence[Reply]) -> Reply:
    """One reply for the parts of a command that counts keys."""
    return sum(plain(reply) for reply in replies)


def exists(call: Call) -> Reply:
    """EXISTS and TOUCH key [key ...]: the number of existing keys; one that is named twice counts twice."""
    return sum(record.exists for record in call.records)


def type_(call: Call) -> Reply:
    """TYPE key."""
    record = call.records[0]
    return Status(TYPE_NAMES[record.kind] if record.exists else "none")


def object_encoding(call: Call) -> Reply:
    """OBJECT ENCODING key: the encoding that Redis would use. Sadik stores all values as bytes."""
    record = call.records[0]
    if not record.exists:
        return None
    if record.kind:
        names = {typed.SORTED: "skiplist", typed.LIST: "quicklist", typed.STREAM: "stream"}
        return names.get(record.kind, "hashtable")
    payload = record.payload
    return "int" if is_integer(payload) else "embstr" if len(payload) <= _EMBEDDED_BYTES_MAX else "raw"


def object_refcount(call: Call) -> Reply:
    """OBJECT REFCOUNT key: always 1, for no values are shared."""
    return 1 if call.records[0].exists else None


def object_idletime(call: Call) -> Reply:
    """OBJECT IDLETIME key: seconds since the last write; reads leave no trace."""
    record = call.records[0]
    if not record.exists:
        return None
    # Elements are records of their own. So a collection counts from its making, or from its latest expiry.
    return max(call.now_ms - stamp_ms(versions.stamp_max(record.stored)), 0) // 1000


def object_frequency(call: Call) -> Reply:
    """OBJECT FREQ key: Redis' error, because nothing is evicted by use."""
    if not call.records[0].exists:
        return None
    raise CommandError(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when "
        "switching between policies at runtime LRU and LFU data will take some time to adjust."
    )


async def keys(call: Call) -> Reply:
    """KEYS pattern: walks the whole bucket in one command; programs should use SCAN."""
    matches = matcher(call.arguments[1])
    parts = [b""]
    count = cursor = 0
    only = _own_partitions(call.session)
    while True:
        page = await call.server.coordinator.scan(call.session.bucket, cursor, KEYS_PAGE, only)
        found = [bulk(key) for key in page.keys if matches(key)]
        count += len(found)
        if len(parts[-1]) < _PART_BYTES:
            found.insert(0, parts.pop())
        parts.append(b"".join(found))
        cursor = page.cursor
        if cursor == 0:
            break
    head = b"*%d\r\n" % count
    if call.send is None:
        return Encoded(head + b"".join(parts))
    for part in parts[:-1]:
        await call.send(head + part)
        head = b""
    return Encoded(head + parts[-1])


async def scan(call: Call) -> Reply:
    """SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]."""
    cursor = parse_cursor(call.arguments[1])
    count, pattern, kind = SCAN_COUNT_DEFAULT, b"*", b""
    rest = iter(call.arguments[2:])
    for option in rest:
        word, operand = option_word(option), next(rest, None)
        if operand is None or word not in (b"COUNT", b"MATCH", b"TYPE"):
            raise CommandError(SYNTAX_ERROR)
        if word == b"COUNT":
            count = parse_integer(operand)
            if count < 1:
                raise CommandError(SYNTAX_ERROR)
        elif word == b"MATCH":
            pattern = operand
        else:
            kind = option_word(operand)
    matches = matcher(pattern)
    count, only = min(count, SCAN_COUNT_MAX), _own_partitions(call.session)
    page = await call.server.coordinator.scan(call.session.bucket, cursor, count, only)
    found = [key for key in page.keys if matches(key)]
    if kind and found:
        types = await call.server.execute(call.session, [[b"TYPE", key] for key in found])
        found = [key for key, reply in zip(found, types, strict=True) if plain(reply) == kind.lower()]
    return [b"%d" % page.cursor, found]


def _own_partitions(session: Session) -> Partitions | None:
    """The partitions that this node lists for a client; None for all."""
    return None if session.cluster is None else session.cluster.slot_map().own_partitions


def database_bucket(argument: bytes) -> bytes:
    """The bucket of a database that is given by number."""
    number = parse_integer(argument)
    if not _INT32_MIN <= number <= _INT32_MAX:
        raise CommandError(f"ERR value is out of range, value must between {_INT32_MIN} and {_INT32_MAX}")
    if not 0 <= number < NUMBERED_BUCKETS:
        raise CommandError("ERR DB index is out of range")
    return b"%d" % number


def selected_bucket(session: Session, argument: bytes) -> bytes:
    """The bucket of a database of this connection. One whose log-in names a bucket has this alone, as 0."""
    bucket = database_bucket(argument)
    if session.home == b"0":
        return bucket
    if bucket != b"0":
        home = as_text(session.home)
        raise CommandError(f"ERR the log-in names bucket '{home}', so database 0 is the only one")
    return session.home


def parse_cursor(argument: bytes) -> int:
    """A cursor of SCAN and its like."""
    if argument.isdigit() and len(argument) <= 19 and (cursor := int(argument)) < 1 << CURSOR_BITS:
        return cursor
    raise CommandError("ERR invalid cursor")


async def random_key(call: Call) -> Reply:
    """RANDOMKEY."""
    return await call.server.coordinator.random_key(call.session.bucket)


async def database_size(call: Call) -> Reply:
    """DBSIZE. Keys are not counted by slot, so a client of Redis Cluster gets the node's share of all."""
    count, cluster = await call.server.coordinator.count(call.session.bucket), call.session.cluster
    return count if cluster is None else cluster.slot_map().share_of(count)


async def flush_database(call: Call) -> Reply:
    """FLUSHDB [ASYNC | SYNC]: hides every present key of the bucket, in constant time."""
    _check_flush_mode(call)
    await _flush(call, "FLUSHDB", [call.session.bucket])
    return OK


async def flush_all(call: Call) -> Reply:
    """FLUSHALL [ASYNC | SYNC]: empties the buckets that SELECT reaches; others are no Redis databases."""
    _check_flush_mode(call)
    # Unknown buckets too: another node may have one that this node has not heard of yet.
    home = call.session.home
    await _flush(call, "FLUSHALL", list(DATABASES) if home == b"0" else [home])
    return OK


async def _flush(call: Call, name: str, buckets: list[bytes]) -> None:
    session = call.session
    given: dict[str, object] = {"buckets": [bucket.decode("latin-1") for bucket in buckets]}
    with audited(session.user.name, session.address, name, lambda: given):
        await call.server.coordinator.flush(buckets)


def _check_flush_mode(call: Call) -> None:
    modes = [option_word(argument) for argument in call.arguments[1:]]
    if modes not in ([], [b"ASYNC"], [b"SYNC"]):
        raise CommandError(SYNTAX_ERROR)


_READ: Final = ("readonly",)
_READ_FAST: Final = ("readonly", "fast")
_WRITE: Final = ("write",)
_GENERIC: Final = "generic"
_SERVER: Final = "server"


def _object_row(name: str, since: str, summary: str, handler: Handler) -> Command:
    return Command(f"object|{name}", 3, _READ, 2, 2, 1, _GENERIC, since, summary, handler)


_OBJECT: Final = (
    _object_row("encoding", "2.2.3", "Names the form of a value in Redis.", object_encoding),
    _object_row("freq", "4.0.0", "Always an error: uses are not counted.", object_frequency),
    _object_row("idletime", "2.2.3", "Seconds since a key was written.", object_idletime),
    _object_row("refcount", "2.2.3", "Always 1: no values are shared.", object_refcount),
)


def _bucket_row(
    name: str,
    arity: int,
    flags: tuple[str, ...],
    group: str,
    since: str,
    summary: str,
    handler: AwaitedHandler,
    right: Right = BY_FLAGS,
) -> Command:
    """The row of a command on a whole bucket. Such a command asks all nodes."""
    return Command(name, arity, flags, 0, 0, 0, group, since, summary, awaited=handler, right=right)


ROWS: Final = (
    Command("del", -2, _WRITE, 1, -1, 1, _GENERIC, "1.0.0", "Deletes keys.", delete, combine=sum_replies),
    Command(
        *("unlink", -2, ("write", "fast"), 1, -1, 1, _GENERIC, "4.0.0", "Deletes keys, as DEL.", delete),
        combine=sum_replies,
    ),
    Command(
        *("exists", -2, _READ_FAST, 1, -1, 1, _GENERIC, "1.0.0", "Counts keys that are there.", exists),
        combine=sum_replies,
    ),
    Command(
        *("touch", -2, _READ_FAST, 1, -1, 1, _GENERIC, "3.2.1", "Counts keys, as EXISTS.", exists),
        combine=sum_replies,
    ),
    Command("type", 2, _READ_FAST, 1, 1, 1, _GENERIC, "1.0.0", "Type of a key's value.", type_),
    container("object", _GENERIC, "2.2.3", "Figures of a single key.", _OBJECT),
    _bucket_row("keys", 2, _READ, _GENERIC, "1.0.0", "All keys that match a pattern.", keys),
    _bucket_row("scan", -2, _READ, _GENERIC, "2.8.0", "Walks through the keys in steps.", scan),
    _bucket_row("randomkey", 1, _READ, _GENERIC, "1.0.0", "Some key.", random_key),
    _bucket_row("dbsize", 1, _READ_FAST, _SERVER, "1.0.0", "Number of keys, about.", database_size),
    _bucket_row("flushdb", -1, _WRITE, _SERVER, "1.0.0", "Empties a bucket.", flush_database),
    _bucket_row(
        "flushall", -1, _WRITE, _SERVER, "1.0.0", "Empties buckets 0 to 15.", flush_all, Right.WRITE_ALL
    ),
)
