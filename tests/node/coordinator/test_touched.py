"""A new coordinator records the keys that it uses until the former one has confirmed the takeover."""

from __future__ import annotations

from sadik.kernels import batch as columns
from sadik.node.coordinator.touched import TouchedKeys
from tests.node.store import SET, pending_batch_of

A, B, C = b"a" * 8, b"b" * 8, b"c" * 8
PEERS = "n2", "n3"


def lagging():
    touched = TouchedKeys()
    touched.update_peers(PEERS, PEERS)
    touched.update_peers(["n3"], PEERS)
    return touched


def test_each_node_conflicts_with_the_keys_since_it_began_to_lag():
    touched = lagging()
    touched.log_keys(A)
    assert touched.possible_conflicts("n3", A) == b""
    touched.update_peers((), PEERS)
    touched.log_keys(B)
    assert [touched.possible_conflicts(node, A + B + C) for node in PEERS] == [A + B, B]
    touched.update_peers(["n3"], ["n3"])
    assert not touched.is_recording
    assert touched.possible_conflicts("n2", C) == C


def test_all_keys_conflict_once_the_record_overflows():
    touched = lagging()
    touched.log_keys(A * (1 << 20))
    assert touched.is_recording
    touched.log_keys(A)
    assert (touched.is_recording, touched.possible_conflicts("n2", B)) == (False, B)


def test_forwarded_and_refused_operations_touch_nothing():
    touched, batch = lagging(), pending_batch_of((SET, b"a"), (SET, b"b"), (SET, b"c")).batch
    batch.routing[:3] = bytes((columns.OTHER, columns.HERE, columns.END))
    touched.log_batch(batch)
    assert (
        touched.possible_conflicts("n2", b"".join(batch.digest(i)[:8] for i in range(3)))
        == batch.digest(1)[:8]
    )
