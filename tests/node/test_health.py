"""When a node stops coordinating, and which refused requests may be retried at another node."""

from __future__ import annotations

import pytest

from sadik.causality.clock import HybridClock
from sadik.errors import (
    ClockError,
    CorruptRecord,
    LimitReached,
    Misrouted,
    Overloaded,
    QuorumMissed,
    QuotaReached,
    SadikError,
    StorageFailed,
    StorageFull,
)
from sadik.ids import NodeId
from sadik.members.health import MemberHealth
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.data.store import Store
from sadik.node.health import NodeHealth, may_retry_elsewhere
from sadik.sim.runtime.outside import EPOCH_MS, SeededEntropy
from sadik.storage.memory_engine import MemoryEngine
from tests.clocks import HandClock

ME, OTHER = NodeId("n1"), NodeId("n2")


def health_of() -> tuple[NodeHealth, HandClock, Store, list[bool]]:
    clock, engine, changes = HandClock(EPOCH_MS), MemoryEngine(), []
    store = Store(
        engine,
        BucketRegistry(engine),
        clock=clock,
        hybrid=HybridClock(clock, node=ME),
        entropy=SeededEntropy(1),
        read_bytes_max=1 << 20,
        horizon=0,
        clock_offset_max_ms=500,
    )
    health = NodeHealth(ME, store, 500, MemberHealth(clock))
    health.on_change.subscribe(lambda: changes.append(health.write_error is not None))
    return health, clock, store, changes


def test_a_node_whose_disk_refuses_is_unfit_until_a_write_would_succeed() -> None:
    health, clock, store, changes = health_of()
    health.check()
    assert (health.reason, health.write_error, changes) == ("", None, [])
    store.write_error = full = StorageFull("no room")
    health.check()
    assert (health.reason, health.write_error, changes) == ("no room", full, [True])
    # It still gets other coordinators' writes as a replica, and each refusal renews the error.
    for _ in range(5):
        clock.now_ms += 900
        store.write_error = StorageFull("no room")
        health.check()
        assert health.reason == "no room"
    clock.now_ms += 1100
    health.check()
    assert (health.reason, health.write_error, changes) == ("", None, [True, False])


def test_node_with_a_skewed_clock_reports_itself() -> None:
    health, clock, _, _ = health_of()
    health.member_health.note(OTHER, clock.wall_ms(), clock.monotonic_ns())
    health.member_health.note(NodeId("n3"), clock.wall_ms(), clock.monotonic_ns())
    for offset_ms, text in ((-2000, "2000 ms ahead of"), (3_600_000, "3600000 ms behind"), (500, "")):
        for node in (OTHER, NodeId("n3")):
            health.member_health.note(node, clock.wall_ms() + offset_ms, clock.monotonic_ns())
        health.check()
        if text:
            assert isinstance(health.write_error, ClockError)
            assert str(health.write_error).startswith(
                f"the clock of node n1 is {text} those of the other nodes"
            )
        else:
            assert health.write_error is None


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (StorageFull("disk"), True),
        (StorageFailed("disk"), True),
        (ClockError("ahead"), True),
        (Overloaded("queue"), True),
        (QuorumMissed("1 of 2 replicas can be reached"), True),
        (QuorumMissed("1 of 2 answered", maybe_applied=True), False),
        (StorageFailed("sync", maybe_applied=True), False),
        (QuorumMissed("1 of 2 replicas answered; nothing was read"), False),
        (QuotaReached("bucket"), False),
        (LimitReached("value"), False),
        (CorruptRecord("key"), False),
        (Misrouted("layout"), False),
    ],
)
def test_only_requests_that_had_no_effect_may_be_retried_elsewhere(error: SadikError, expected: bool) -> None:
    """And only if another replica could succeed."""
    assert may_retry_elsewhere(error) == expected
