"""A node counts as silent only while it owes a reply, and only beyond its usual response time."""

from __future__ import annotations

from sadik.comms.silence import Silence
from sadik.kernels import frames

MS = 1_000_000


def measured(*samples_ms):
    traffic = frames.Traffic()
    silence = Silence(traffic, 100 * MS)
    for sample_ms in samples_ms:
        silence.observe(sample_ms * MS)
    return silence, traffic


def test_silence_counts_from_the_oldest_request_and_ends_with_any_input():
    silence, traffic = measured(1)
    assert not silence.is_silent(5000 * MS)
    silence.expect(5000 * MS)
    silence.expect(5015 * MS)
    assert not silence.is_silent(5020 * MS)
    assert silence.is_silent(5022 * MS)
    traffic.bytes_in += 1
    assert not silence.is_silent(9000 * MS)


def test_a_slow_link_adds_its_round_trip():
    silence, _ = measured(1500, 1500)
    silence.expect(0)
    assert not silence.is_silent(1510 * MS)
    assert silence.is_silent(1530 * MS)


def test_rtt_estimate_ignores_isolated_pauses_but_follows_a_lasting_slowdown():
    assert measured(1, 300, 1, 300)[0].usual_ns == MS
    assert measured(1, 300, 300)[0].usual_ns > 300 * MS


def test_a_pause_of_this_process_does_not_make_another_node_overdue():
    silence, _ = measured(1)
    silence.expect(0)
    assert silence.count(30 * MS) == 0
    assert silence.count(9000 * MS) < 1
    assert silence.count(9050 * MS) > 1


def overdue_after_ms(*samples_ms):
    silence, _ = measured(*samples_ms)
    silence.expect(0)
    return next(ms for ms in range(2000) if silence.is_silent(ms * MS) and silence.count(ms * MS) >= 1)


def test_a_node_on_a_busy_machine_gets_more_time_and_one_on_a_quiet_machine_does_not():
    assert overdue_after_ms(*[1, 2] * 20) < 110
    # These RTTs occur at peak load, with other processes spinning on the CPU.
    assert 400 < overdue_after_ms(*[14, 11, 22, 1, 19, 26, 6] * 5) < 620
