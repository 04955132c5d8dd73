"""HyperLogLogs: strings in Redis' form that count different elements, within 0.81 %.

Concurrent writes leave siblings, as with every string. PFADD, PFCOUNT and PFMERGE take the union of them, so
no element is lost; GET shows the newest one.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from sadik.api.resp.commands.arguments import check_value_bytes, default_expiry_ms
from sadik.api.resp.commands.call import Call, Command, CommandError
from sadik.api.resp.values import OK, Reply
from sadik.errors import CorruptRecord
from sadik.kernels import hyperloglog
from sadik.node.records import Record


def _payloads(record: Record) -> list[bytes]:
    """The HyperLogLogs of a key, one for each sibling. A missing key has none."""
    value = record.value
    if value is None:
        return []
    if not hyperloglog.is_hyperloglog(value.payload):
        raise CommandError("WRONGTYPE Key is not a valid HyperLogLog string value.")
    # Another type of string that was written at the same time is older, and so hidden.
    found = [sibling.payload for sibling in record.siblings()]
    return [payload for payload in found if hyperloglog.is_hyperloglog(payload)]


@contextmanager
def _damage_reported() -> Iterator[None]:
    """Give damaged registers the error of Redis."""
    try:
        yield
    except CorruptRecord as failure:
        raise CommandError("INVALIDOBJ Corrupted HLL object detected") from failure


def _write(call: Call, payload: bytes) -> None:
    check_value_bytes(call.server, len(payload))
    record = call.records[0]
    value = record.value
    if value is None:
        record.put(payload, default_expiry_ms(call))
    else:
        record.put(payload, value.expires_at_ms, metadata=value.metadata)


def add(call: Call) -> Reply:
    """PFADD key [element ...]: 1 if the count may have changed, or the key is new."""
    payloads = _payloads(call.records[0])
    with _damage_reported():
        payload, grew = hyperloglog.union(payloads, call.arguments[2:])
    if payloads and not grew:
        return 0
    _write(call, payload)
    return 1


def count(call: Call) -> Reply:
    """PFCOUNT key [key ...]: how many different elements were added to any of them, about."""
    payloads = [payload for record in call.records for payload in _payloads(record)]
    with _damage_reported():
        return hyperloglog.count(payloads)


def merge(call: Call) -> Reply:
    """PFMERGE destkey [sourcekey ...]: adds the elements of the others to the first."""
    payloads = [payload for record in call.records for payload in _payloads(record)]
    with _damage_reported():
        payload, _ = hyperloglog.union(payloads)
    _write(call, payload)
    return OK


_WRITE: Final = ("write", "denyoom")
_GROUP: Final = "hyperloglog"

ROWS: Final = (
    Command(
        *("pfadd", -2, (*_WRITE, "fast"), 1, 1, 1, _GROUP, "2.8.9", "Adds elements to a HyperLogLog.", add)
    ),
    Command(
        *("pfcount", -2, ("readonly",), 1, -1, 1, _GROUP, "2.8.9"),
        "Counts the different elements of HyperLogLogs, about.",
        count,
    ),
    Command(
        *("pfmerge", -2, _WRITE, 1, -1, 1, _GROUP, "2.8.9", "Unites HyperLogLogs in the first.", merge),
        target=0,
    ),
)
