"""HyperLogLogs: strings in Redis' format that count distinct elements, with a standard error of 0.81 %.

Concurrent writes leave siblings, as with every string. PFADD, PFCOUNT and PFMERGE take the union of them, so
no element is lost; GET shows the newest one.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from sadik.commands.core.arguments import check_value_bytes, default_expiry_ms
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import OK, Reply
from sadik.errors import CorruptRecord
from sadik.kernels import hyperloglog
from sadik.node.data.records import Record

_DAMAGED: Final = "INVALIDOBJ Corrupted HLL object detected"


def _payloads(record: Record) -> list[bytes]:
    """The HyperLogLogs of a key, one for each sibling. A missing key has none."""
    siblings = record.siblings()
    if siblings and not hyperloglog.is_hyperloglog(siblings[0].payload):
        raise CommandError("WRONGTYPE Key is not a valid HyperLogLog string value.")
    if len(siblings) == 1:
        return [siblings[0].payload]
    # The newest sibling is a HyperLogLog, so any other kind of sibling is older, and stays hidden.
    return [sibling.payload for sibling in siblings if hyperloglog.is_hyperloglog(sibling.payload)]


def _union(payloads: list[bytes], elements: Sequence[bytes] = ()) -> tuple[bytes, bool]:
    try:
        return hyperloglog.union(payloads, elements)
    except CorruptRecord as failure:
        raise CommandError(_DAMAGED) from failure


def merged_payload(record: Record) -> bytes:
    """The value of a string key. The siblings of a HyperLogLog are merged into their union."""
    if hyperloglog.is_hyperloglog(record.payload) and len(record.siblings()) > 1:
        with suppress(CommandError):
            return _union(_payloads(record))[0]
    return record.payload


def _write(call: Call, payload: bytes) -> None:
    check_value_bytes(call.server, len(payload))
    call.record.rewrite(payload, default_expiry_ms(call))


def add(call: Call) -> Reply:
    """PFADD key [element ...]: 1 if the count may have changed, or the key is new."""
    payloads = _payloads(call.record)
    payload, grew = _union(payloads, call.arguments[2:])
    if payloads and not grew:
        return 0
    _write(call, payload)
    return 1


def count(call: Call) -> Reply:
    """PFCOUNT key [key ...]: the estimated number of distinct elements in their union."""
    payloads = [payload for record in call.records for payload in _payloads(record)]
    try:
        return hyperloglog.count(payloads)
    except CorruptRecord as failure:
        raise CommandError(_DAMAGED) from failure


def merge(call: Call) -> Reply:
    """PFMERGE destkey [sourcekey ...]: adds the elements of the others to the first."""
    payloads = [payload for record in call.records for payload in _payloads(record)]
    payload, _ = _union(payloads)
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
        "Estimates the number of distinct elements in HyperLogLogs.",
        count,
    ),
    Command(
        *("pfmerge", -2, _WRITE, 1, -1, 1, _GROUP, "2.8.9", "Merges HyperLogLogs into the first key.", merge),
        target=0,
    ),
)
