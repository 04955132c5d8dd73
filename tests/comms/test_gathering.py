"""Input gathering: a node delays input to batch it with more only while that pays off."""

from __future__ import annotations

from sadik.comms.gathering import Gathering


def waits(gathering, senders, gap_ns=0):
    """For each input, whether it has waited."""
    waited = []
    for index, count in enumerate(senders):
        waited.append(not gathering.is_skipped(index * gap_ns))
        if waited[-1]:
            gathering.note(count)
    return waited


def test_lone_requests_rarely_wait_and_gathering_resumes_under_load():
    gathering = Gathering()
    assert sum(waits(gathering, [1] * 2000)[1000:]) <= 31
    assert all(waits(gathering, [2] * 100)[32:])


def test_a_load_with_some_lone_requests_always_waits():
    assert all(waits(Gathering(), [1, 1, 1, 1, 5] * 100))


def test_a_node_that_may_have_been_paused_reads_all_sockets_first():
    assert all(waits(Gathering(), [1] * 100, gap_ns=20_000_000))
