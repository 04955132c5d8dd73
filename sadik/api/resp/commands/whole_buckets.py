"""Commands on all keys of a bucket, such as SCAN, KEYS and FLUSHDB. They ask all nodes.

SCAN walks the digests in order, so its cursor needs no state on the node and survives restarts. DBSIZE may
count expired keys until their space is reclaimed.

A Redis Cluster client sends SCAN, KEYS and DBSIZE to each node, and combines the replies. So on the Redis
Cluster port a node answers only for its own slots.
"""

from __future__ import annotations

from typing import Final

from sadik.api.audit import audited
from sadik.api.resp.commands.server_side import cluster_of, server_of
from sadik.commands.core.arguments import SYNTAX_ERROR, option_word, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import BY_FLAGS, AwaitedHandler, Command
from sadik.commands.core.error_replies import raise_if_error
from sadik.commands.core.glob import matcher
from sadik.commands.core.lookups import uncounted
from sadik.commands.core.session import CommandError, Session
from sadik.commands.core.values import OK, Encoded, Reply, unwrapped
from sadik.commands.execution.admission import job_of
from sadik.commands.handlers.keyspace.keys import SCAN_COUNT_DEFAULT, SCAN_COUNT_MAX, TYPE, parse_cursor
from sadik.features.access.permissions import Permission
from sadik.kernels import resp
from sadik.node.buckets.key_placement import DATABASES
from sadik.node.keyspace.listing import Partitions

KEYS_PAGE: Final = 2000
_PART_BYTES: Final = 64 * 1024
"""A reply to KEYS is sent in parts of about this size, or of one page."""


async def keys(call: Call) -> Reply:
    """KEYS pattern: walks the whole bucket in one command; programs should use SCAN."""
    matches = matcher(call.arguments[1])
    parts = [b""]
    count = cursor = 0
    only, node, bucket = _own_partitions(call.session), server_of(call).node, call.session.bucket
    order = node.buckets.key_order(bucket)
    while True:
        page = await node.listing.page_at(bucket, cursor, KEYS_PAGE, only)
        if order != (order := node.buckets.key_order(bucket)) and cursor:
            # A conversion has given the keys another order.
            parts, count, cursor = [b""], 0, 0
            continue
        matching = [resp.bulk(key) for key in page.keys if matches(key)]
        count += len(matching)
        if len(parts[-1]) < _PART_BYTES:
            matching.insert(0, parts.pop())
        parts.append(b"".join(matching))
        cursor = page.cursor
        if cursor == 0:
            break
    head = b"*%d\r\n" % count
    if call.pipeline.send is None:
        return Encoded(head + b"".join(parts))
    for part in parts[:-1]:
        await call.pipeline.send(head + part)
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
    page = await server_of(call).node.listing.page(call.session.bucket, cursor, count, only)
    matching = [key for key in page.keys if matches(key)]
    if kind and matching:
        types = await call.server.executor.run_jobs(
            uncounted(call.session), [job_of(call.session, TYPE, [b"TYPE", key]) for key in matching]
        )
        names = [unwrapped(raise_if_error(reply)) for reply in types]
        matching = [key for key, name in zip(matching, names, strict=True) if name == kind.lower()]
    return [b"%d" % page.cursor, matching]


def _own_partitions(session: Session) -> Partitions | None:
    """The partitions that this node lists for a client; None for all."""
    cluster = cluster_of(session)
    return None if cluster is None else cluster.slot_map().own_partitions


async def random_key(call: Call) -> Reply:
    """RANDOMKEY."""
    return await server_of(call).node.keyspace.random_key(call.session.bucket)


async def database_size(call: Call) -> Reply:
    """DBSIZE. Keys are not counted by slot, so a Redis Cluster client gets this node's share of the total."""
    count, cluster = await server_of(call).node.keyspace.count(call.session.bucket), cluster_of(call.session)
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
    arguments: dict[str, object] = {"buckets": [bucket.decode("latin-1") for bucket in buckets]}
    with audited(session.user.name, session.address, name, lambda: arguments):
        await server_of(call).node.bucket_changes.flush(buckets)


def _check_flush_mode(call: Call) -> None:
    modes = [option_word(argument) for argument in call.arguments[1:]]
    if modes not in ([], [b"ASYNC"], [b"SYNC"]):
        raise CommandError(SYNTAX_ERROR)


_READ: Final = ("readonly",)
_READ_FAST: Final = ("readonly", "fast")
_WRITE: Final = ("write",)
_GENERIC: Final = "generic"
_SERVER: Final = "server"


def _bucket_row(
    name: str,
    arity: int,
    flags: tuple[str, ...],
    group: str,
    since: str,
    summary: str,
    handler: AwaitedHandler,
    right: Permission = BY_FLAGS,
) -> Command:
    """The row of a command on a whole bucket. Such a command asks all nodes."""
    return Command(name, arity, flags, 0, 0, 0, group, since, summary, awaited=handler, right=right)


ROWS: Final = (
    _bucket_row("keys", 2, _READ, _GENERIC, "1.0.0", "Lists all keys that match a pattern.", keys),
    _bucket_row("scan", -2, _READ, _GENERIC, "2.8.0", "Scans the keys with a cursor.", scan),
    _bucket_row("randomkey", 1, _READ, _GENERIC, "1.0.0", "Returns a random key.", random_key),
    _bucket_row("dbsize", 1, _READ_FAST, _SERVER, "1.0.0", "Estimates the number of keys.", database_size),
    _bucket_row("flushdb", -1, _WRITE, _SERVER, "1.0.0", "Empties a bucket.", flush_database),
    _bucket_row(
        "flushall", -1, _WRITE, _SERVER, "1.0.0", "Empties buckets 0 to 15.", flush_all, Permission.WRITE_ALL
    ),
)
