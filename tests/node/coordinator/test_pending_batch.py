"""The local version set of a key at each point of a batch, with which the replicas are compared."""

from __future__ import annotations

from sadik.kernels import versions
from tests.node.store import GET, SET, pending_batch_of


def payloads(encoded: bytes) -> list[bytes]:
    return [value.payload for value in versions.decode(encoded)[1]] if encoded else []


def test_each_operation_has_the_set_as_of_its_position_in_the_batch() -> None:
    pending = pending_batch_of(
        (GET, b"a"), (SET, b"a"), (GET, b"a"), (SET, b"a"), (GET, b"b"), stored=(b"a",)
    )
    assert [payloads(pending.after(index)) for index in range(5)] == [[b"before"], [b"1"], [b"1"], [b"3"], []]


def test_replicas_compare_with_the_set_from_before_the_batch() -> None:
    pending = pending_batch_of((GET, b"a"), (SET, b"a"), (GET, b"a"), (GET, b"b"), stored=(b"a",))
    assert [payloads(pending.before(index)) for index in (0, 2, 3)] == [[b"before"], [b"before"], []]


def test_node_without_the_key_compares_with_nothing() -> None:
    pending = pending_batch_of((GET, b"a"), stored=(b"a",))
    pending.stored = None
    assert pending.after(0) == pending.before(0) == b""
