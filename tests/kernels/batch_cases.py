"""Helpers that fill, link and inspect batches for the tests of several kernels."""

from __future__ import annotations

import importlib
import struct
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from hypothesis import strategies as st

from sadik.errors import SadikError
from sadik.kernels.native import digest

# The columns of the operations, and the additional columns of a linked batch.
FILLED = {
    "kinds": "B",
    "digests": "16s",
    "name_starts": "q",
    "name_lengths": "q",
    "payload_starts": "q",
    "payload_lengths": "q",
    "ttl_ms": "q",
}
LINKED = {
    "previous": "i",
    "latest": "i",
    "routing": "B",
    "spaces": "I",
    "flushed_at": "Q",
    "newest_only": "B",
    "flags": "B",
    "status": "B",
    "value_lengths": "q",
    "before": "Q",
    "after": "Q",
    "due": "q",
}


class Operation(NamedTuple):
    """A GET, or a SET where there is a payload."""

    key: bytes
    payload: bytes | None = None
    ttl_ms: int = -1
    bucket: bytes = b"0"


operations = st.builds(
    Operation,
    st.sampled_from([b"", b"a", b"b", b"key", b"x" * 300]),
    st.none() | st.binary(max_size=20),
    st.just(-1),
    st.sampled_from([b"0", b"0", b"other"]),
) | st.builds(Operation, st.just(b"a"), st.binary(max_size=5), st.integers(1, 2**48), st.just(b"0"))


def batch_class(twin: Any) -> Any:
    """The ``Batch`` class that belongs to a kernel or to its reference implementation."""
    return importlib.import_module(f"{twin.__name__.rpartition('.')[0]}.batch").Batch


def filled(twin: Any, items: Sequence[Operation], *, link: bool = True) -> Any:
    batch = batch_class(twin)()
    for key, payload, ttl_ms, bucket in items:
        name = digest.address_name(bucket, key)
        assert batch.append(0, name) if payload is None else batch.append(1, name, payload, ttl_ms)
    digest.digest_many(batch.count, batch.data, batch.name_starts, batch.name_lengths, batch.digests)
    if link:
        batch.link()
    return batch


def operation_of(batch: Any, index: int) -> tuple[int, bytes, bytes, int]:
    """Kind, name, payload and time to live."""
    times = items_of(batch.ttl_ms, "q", batch.count)
    return batch.kinds[index], batch.name(index), batch.payload(index), times[index]


def items_of(column: Any, code: str, count: int) -> list[Any]:
    size = struct.calcsize(f"={code}")
    return [value for (value,) in struct.iter_unpack(f"={code}", bytes(column[: size * count]))]


def int32(numbers: Sequence[int]) -> bytes:
    return struct.pack(f"={len(numbers)}i", *numbers)


def int64(numbers: Sequence[int]) -> bytes:
    return struct.pack(f"={len(numbers)}q", *numbers)


def set_numbers(column: bytearray, code: str, numbers: Sequence[int]) -> None:
    """Overwrite the first items of a column."""
    content = struct.pack(f"={len(numbers)}{code}", *numbers)
    column[: len(content)] = content


def values_of(batch: Any) -> list[bytes]:
    starts, lengths = (items_of(part, "q", batch.count) for part in (batch.value_starts, batch.value_lengths))
    return [
        bytes(batch.values[start : start + length]) for start, length in zip(starts, lengths, strict=True)
    ]


def shown(batch: Any) -> dict[str, Any]:
    """The whole state of a linked batch, for comparing the native and the reference implementation."""
    columns = {name: items_of(getattr(batch, name), code, batch.count) for name, code in LINKED.items()}
    return columns | {
        "names": [batch.name(i) for i in range(batch.count)],
        "payloads": [batch.payload(i) for i in range(batch.count)],
        "digests": [batch.digest(i) for i in range(batch.count)],
        "kinds": bytes(batch.kinds[: batch.count]),
        "ttl_ms": items_of(batch.ttl_ms, "q", batch.count),
        "sets": [batch.set(i) for i in range(batch.count)],
        "values": values_of(batch),
        "numbers": (batch.count, batch.used, batch.writes, batch.longest),
        "errors": batch.errors,
    }


def outcome(call: Callable[[], Any]) -> Any:
    """The result of a call, or the class of its error."""
    try:
        return call()
    except (SadikError, ValueError, TypeError, OverflowError, IndexError, BufferError) as error:
        return type(error)


# (kind, status, value start, value length) of completed operations, valid or not.
answers = st.lists(
    st.tuples(
        st.sampled_from([0, 0, 1, 1, 2]),
        st.sampled_from([0, 0, 0, 1, 2]),
        st.integers(-2, 12),
        st.integers(-2, 12),
    ),
    max_size=12,
)


def answered(twin: Any, items: Sequence[tuple[int, int, int, int]], values: bytes) -> Any:
    """A batch with these results, valid or not."""
    batch = filled(twin, [Operation(b"k")] * len(items))
    batch.kinds[: len(items)] = bytes(item[0] for item in items)
    batch.commands[: 4 * len(items)] = int32([256 | item[0] for item in items])
    batch.status[:] = bytes(item[1] for item in items)
    batch.value_starts[:] = int64([item[2] for item in items])
    batch.value_lengths[:] = int64([item[3] for item in items])
    batch.values[:] = values
    return batch
