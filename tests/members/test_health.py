"""Detecting which node's clock is wrong."""

from __future__ import annotations

import random

from sadik.ids import NodeId
from sadik.members.health import MemberHealth
from tests.clocks import HandClock

N1, N2, N3, N4 = (NodeId(f"n{number}") for number in range(1, 5))


def health_of(offsets_ms: dict[NodeId, int], round_trip_ms: int = 2) -> tuple[MemberHealth, HandClock]:
    """The health of a node that has just polled others, whose clocks are ahead by these offsets."""
    clock = HandClock()
    health = MemberHealth(clock)
    for node, offset_ms in offsets_ms.items():
        asked_ns = clock.monotonic_ns()
        clock.pass_ms(round_trip_ms // 2)
        reported_ms = clock.wall_ms() + offset_ms
        clock.pass_ms(round_trip_ms - round_trip_ms // 2)
        health.note(node, reported_ms, asked_ns)
    return health, clock


def test_clock_skew_is_measured_against_the_median_of_all_clocks() -> None:
    assert MemberHealth(HandClock()).ahead_ms() == 0
    assert abs(health_of({N2: 0, N3: 0})[0].ahead_ms()) <= 2
    assert abs(health_of({N2: 0, N3: 5000})[0].ahead_ms()) <= 2
    assert abs(health_of({N2: -2000, N3: -2000, N4: 0})[0].ahead_ms() - 2000) <= 2
    assert abs(health_of({N2: 3_600_000, N3: 3_600_000})[0].ahead_ms() + 3_600_000) <= 2


def test_the_processes_of_a_node_count_as_one_clock() -> None:
    assert health_of({N2: 0, N3: -2000, "n3~2": -2000, "n3~3": -2000})[0].ahead_ms(N1) == 0
    assert health_of({"n1~2": 0, "n1~3": 0, N2: -2000, N3: -2000})[0].ahead_ms(N1) > 1990


def test_of_two_clocks_the_one_behind_is_right() -> None:
    """Both nodes accept the writes of the slower clock."""
    assert abs(health_of({N2: -2000})[0].ahead_ms() - 2000) <= 2
    assert abs(health_of({N2: 2000})[0].ahead_ms()) <= 2


def test_a_local_clock_jump_shows_at_once_and_a_slow_reply_never_looks_like_one() -> None:
    health, clock = health_of({N2: 0, N3: 0})
    clock.offset_ms += 2000
    assert abs(health.ahead_ms() - 2000) <= 2
    rng = random.Random(1)
    for _ in range(200):
        offset_ms, took_ms = rng.randrange(-500, 500), rng.randrange(10_000)
        slow, _ = health_of({N2: offset_ms, N3: offset_ms}, took_ms)
        assert abs(slow.ahead_ms()) <= abs(offset_ms) + 1


def test_a_clock_reading_of_unknown_age_or_of_zero_is_ignored() -> None:
    """A request may have been queued for long, and nodes of earlier versions do not report their clocks."""
    health, clock = health_of({})
    health.note(N2, clock.wall_ms() - 9000)
    health.note(N3, 0, clock.monotonic_ns())
    assert health.ahead_ms() == 0


def test_a_clock_is_forgotten_with_its_link() -> None:
    health, _ = health_of({N4: -9000})
    health.forget(N4)
    assert health.ahead_ms() == 0
