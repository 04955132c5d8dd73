"""Input waits for other input only while that pays."""

from __future__ import annotations

from sadik.comms.gathering import Gathering


def waits(gathering, senders, gap_ns=0):
    """For each input, whether it has waited."""
    found = []
    for at, count in enumerate(senders):
        found.append(not gathering.is_skipped(at * gap_ns))
        if found[-1]:
            gathering.note(count)
    return found


def test_few_lone_requests_wait_and_a_load_is_soon_gathered_again():
    gathering = Gathering()
    assert sum(waits(gathering, [1] * 2000)[1000:]) <= 31
    assert all(waits(gathering, [2] * 100)[32:])


def test_a_load_with_some_lone_requests_always_waits():
    assert all(waits(Gathering(), [1, 1, 1, 1, 5] * 100))


def test_a_node_that_may_have_stood_still_reads_all_sockets_first():
    assert all(waits(Gathering(), [1] * 100, gap_ns=20_000_000))
