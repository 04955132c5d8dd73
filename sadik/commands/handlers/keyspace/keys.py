"""Commands on keys of any type, such as DEL, EXISTS and TYPE, and the parsing of buckets and cursors."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sadik.commands.core.arguments import as_text, is_integer, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, Handler
from sadik.commands.core.containers import container
from sadik.commands.core.session import CommandError, Session
from sadik.commands.core.values import Reply, Status, unwrapped
from sadik.ids import stamp_ms
from sadik.kernels import typed, versions
from sadik.node.buckets.key_placement import DATABASES
from sadik.node.keyspace.cursors import CURSOR_BITS

SCAN_COUNT_DEFAULT: Final = 10
SCAN_COUNT_MAX: Final = 10_000
"""The most keys of one SCAN call, whatever COUNT says."""
NUMBERED_BUCKETS: Final = len(DATABASES)
"""The number of Redis databases. SELECT 0 to 15 choose the buckets ``0`` to ``15``."""
_EMBEDDED_BYTES_MAX: Final = 44
"""The longest string with Redis' encoding ``embstr``."""
_CURSOR_STOP: Final = 1 << CURSOR_BITS
_INT32_MIN: Final = -(1 << 31)
_INT32_MAX: Final = (1 << 31) - 1


TYPE_NAMES: Final = ("string", "set", "hash", "zset", "list", "stream")
"""The replies of TYPE, indexed by the kind of a key."""


def delete(call: Call) -> Reply:
    """DEL and UNLINK key [key ...]: the number of keys with a value, even one hidden by a newer delete."""
    call.transaction.note_unconditional_write()
    deleted = 0
    for record in call.records:
        if record.exists if record.kind else record.siblings():
            call.transaction.delete(record)
            deleted += 1
    return deleted


def sum_replies(replies: Sequence[Reply]) -> Reply:
    """One reply for the parts of a command that counts keys."""
    return sum(unwrapped(reply) for reply in replies)


def exists(call: Call) -> Reply:
    """EXISTS and TOUCH key [key ...]: the number of existing keys; one that is named twice counts twice."""
    return sum([record.exists for record in call.records])


def type_(call: Call) -> Reply:
    """TYPE key."""
    record = call.record
    return Status(TYPE_NAMES[record.kind] if record.exists else "none")


def object_encoding(call: Call) -> Reply:
    """OBJECT ENCODING key: the encoding that Redis would use. Sadik stores all values as bytes."""
    record = call.record
    if not record.exists:
        return None
    if record.kind:
        names = {typed.SORTED: "skiplist", typed.LIST: "quicklist", typed.STREAM: "stream"}
        return names.get(record.kind, "hashtable")
    payload = record.payload
    return "int" if is_integer(payload) else "embstr" if len(payload) <= _EMBEDDED_BYTES_MAX else "raw"


def object_refcount(call: Call) -> Reply:
    """OBJECT REFCOUNT key: always 1, for no values are shared."""
    return 1 if call.record.exists else None


def object_idletime(call: Call) -> Reply:
    """OBJECT IDLETIME key: seconds since the last write; reads leave no trace."""
    record = call.record
    if not record.exists:
        return None
    # Elements are separate records, so a collection is idle since its creation or its last expiry change.
    return max(call.now_ms - stamp_ms(versions.timestamp_max(record.encoded)), 0) // 1000


def object_frequency(call: Call) -> Reply:
    """OBJECT FREQ key: Redis' error, because nothing is evicted by use."""
    if not call.record.exists:
        return None
    raise CommandError(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when "
        "switching between policies at runtime LRU and LFU data will take some time to adjust."
    )


def database_bucket(argument: bytes) -> bytes:
    """The bucket of a database that is given by number."""
    number = parse_integer(argument)
    if not _INT32_MIN <= number <= _INT32_MAX:
        raise CommandError(f"ERR value is out of range, value must between {_INT32_MIN} and {_INT32_MAX}")
    if not 0 <= number < NUMBERED_BUCKETS:
        raise CommandError("ERR DB index is out of range")
    return b"%d" % number


def selected_bucket(session: Session, argument: bytes) -> bytes:
    """The bucket for a database number. A bucket named at login is database 0, and the only one."""
    bucket = database_bucket(argument)
    if session.home == b"0":
        return bucket
    if bucket != b"0":
        home = as_text(session.home)
        raise CommandError(
            f"ERR this connection logged in to bucket '{home}', so only database 0 is available"
        )
    return session.home


def parse_cursor(argument: bytes) -> int:
    """Parse the cursor of SCAN, HSCAN, SSCAN or ZSCAN."""
    if argument.isdigit() and len(argument) <= 19 and (cursor := int(argument)) < _CURSOR_STOP:
        return cursor
    raise CommandError("ERR invalid cursor")


_READ: Final = ("readonly",)
_READ_FAST: Final = ("readonly", "fast")
_WRITE: Final = ("write",)
_GENERIC: Final = "generic"


def _object_row(name: str, since: str, summary: str, handler: Handler) -> Command:
    return Command(f"object|{name}", 3, _READ, 2, 2, 1, _GENERIC, since, summary, handler)


_OBJECT: Final = (
    _object_row("encoding", "2.2.3", "Shows the encoding that Redis would use.", object_encoding),
    _object_row("freq", "4.0.0", "Always fails: access frequency is not tracked.", object_frequency),
    _object_row("idletime", "2.2.3", "Seconds since a key was written.", object_idletime),
    _object_row("refcount", "2.2.3", "Always 1: no values are shared.", object_refcount),
)


TYPE: Final = Command("type", 2, _READ_FAST, 1, 1, 1, _GENERIC, "1.0.0", "Type of a key's value.", type_)

ROWS: Final = (
    Command("del", -2, _WRITE, 1, -1, 1, _GENERIC, "1.0.0", "Deletes keys.", delete, combine=sum_replies),
    Command(
        *("unlink", -2, ("write", "fast"), 1, -1, 1, _GENERIC, "4.0.0", "Deletes keys, like DEL.", delete),
        combine=sum_replies,
    ),
    Command(
        *("exists", -2, _READ_FAST, 1, -1, 1, _GENERIC, "1.0.0", "Counts the given keys that exist.", exists),
        combine=sum_replies,
    ),
    Command(
        *("touch", -2, _READ_FAST, 1, -1, 1, _GENERIC, "3.2.1", "Counts keys, like EXISTS.", exists),
        combine=sum_replies,
    ),
    TYPE,
    container("object", _GENERIC, "2.2.3", "Shows details of a key.", _OBJECT),
)
