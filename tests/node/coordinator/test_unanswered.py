"""A coordinator times out replicas, stores hints for them, and reports the reasons to its client."""

from __future__ import annotations

import pytest

from sadik.comms.hedge import FIRST_NS
from sadik.comms.messages import REPLY, Kind
from sadik.comms.transport import Frame
from sadik.errors import Misrouted, Overloaded
from sadik.kernels import batch as columns
from sadik.kernels import packets, replica
from sadik.node.coordinator.quorum_errors import encode_failures
from sadik.node.data.batch_store import NO_MEMORY
from sadik.node.quorums.options import RequestOptions
from tests.node.coordinator.scripted_peers import LAYOUT, THREE_SITES, Scripted, batch_of, key_elsewhere
from tests.node.store import GET, SET


def three_sites(**options):
    return Scripted(THREE_SITES, n="z0=2,z1=2,z2=2", **options)


def test_a_write_fails_at_its_deadline_and_leaves_hints():
    node = three_sites()
    request = node.submit([(SET, 1)], timeout_ms=100)
    node.tick(99)
    assert not request.done
    node.tick(1)
    assert request.replies[0].unknown
    assert {reason for _, reason in request.replies[0].error.reasons} == {"it did not answer in time"}
    assert node.hints.waiting == {*THREE_SITES.names[1:]}
    assert (node.instruments.missed.value, node.instruments.done.value, node.batches.bytes_held) == (1, 0, 0)


def test_full_send_queues_fail_a_write_at_once_also_behind_relays():
    node = three_sites()
    node.peers.send = lambda *message: False
    assert node.submit([(SET, 1)]).replies[0].unknown
    assert (node.hints.waiting, len(node.batches)) == ({*THREE_SITES.names[1:]}, 0)


def test_only_the_relay_can_report_that_it_does_not_reach_a_replica():
    node = three_sites()
    node.submit([(SET, 1)])
    (number, first), (_, second) = [pair for pair in node.batches.quorums.requests.items() if pair[1].relay]
    for sender, hinted in ((second.relay, set()), (first.relay, {first.node}), (first.relay, {first.node})):
        node.peers.handlers[Kind.SPREAD | REPLY]([(sender, Frame(Kind.SPREAD | REPLY, number, b""))])
        assert node.hints.waiting == hinted
    node.batches.on_link_down(second.relay, "reset")
    assert node.hints.waiting == {first.node, second.node, second.relay}


def test_a_silent_replica_is_given_up_early_only_if_no_client_waits_for_it():
    node = Scripted(n=5)
    request, now_ns = node.submit([(SET, 1)], w=2), node.batches.now_ns()
    silent, abandon = node.peers.sent[-1][0], node.batches.quorums.unanswered.abandon_unneeded
    abandon([silent], now_ns + 1)
    node.peers.answer(0)
    abandon([silent], now_ns)
    assert (request.done, node.hints.waiting) == (True, set())
    abandon([silent], now_ns + 1)
    assert node.hints.waiting == {silent}


def test_a_replica_counts_for_the_sets_that_it_has():
    node = Scripted(n=5)
    request, full = node.submit([(SET, 1), (SET, 2), (SET, 3)], w=5), node.peers.sent[0][0]
    node.peers.answer(0, bytes((replica.MERGED, replica.KNOWN, NO_MEMORY)))
    node.answer_all()
    assert [reply.ok for reply in request.replies] == [True, True, False]
    assert request.replies[2].error.reasons == ((full, "its memory is full"),)
    assert node.hints.owners()[full].hints == 1


@pytest.mark.parametrize(
    ("kind", "payload", "reason"),
    [(GET, b"garbage", "malformed"), (SET, bytes(2), "invalid"), (SET, bytes((replica.CLOCK,)), "its clock")],
)
def test_a_bad_answer_does_not_count(kind, payload, reason):
    node = Scripted(n=5)
    request, sender = node.submit([(kind, 1)], r=5, w=5), node.peers.sent[0][0]
    node.peers.answer(0, payload)
    node.answer_all()
    assert reason in dict(request.replies[0].error.reasons)[sender]


def test_latencies_are_observed_once_for_each_operation_and_replica():
    node = Scripted(n=5)
    node.submit([(SET, 1), (GET, 2), (GET, 3)])
    node.answer_all()
    instruments = node.instruments
    histograms = (
        instruments.write_seconds,
        instruments.read_seconds,
        *map(instruments.replicas.labels, ("write", "read")),
    )
    assert [sum(histogram.counts) for histogram in histograms] == [1, 2, 4, 8]


def test_other_sites_are_read_once_the_replica_in_the_local_site_is_late():
    node = three_sites()
    node.submit([(GET, 1)], r=2)
    node.tick(FIRST_NS // 1_000_000 - 1)
    assert len(node.peers.sent) == 1
    node.tick(1)
    assert (len(node.peers.sent), node.instruments.remote_reads.value) == (5, 4)


@pytest.mark.parametrize("is_forwarded", [False, True])
def test_fast_answers_shorten_the_hedge_delay(is_forwarded):
    node = Scripted() if is_forwarded else three_sites()
    key = key_elsewhere(node.batches) if is_forwarded else 1
    for _ in range(50):
        node.submit([(GET, key)], r=2)
        node.answer_all()
    node.submit([(GET, key)], r=2)
    node.tick(FIRST_NS // 1_000_000 - 1)
    assert (node.instruments.hedged if is_forwarded else node.instruments.remote_reads).value


@pytest.mark.parametrize("is_broken", [False, True])
def test_a_forwarded_read_is_repeated_unless_its_pipeline_writes(is_broken):
    node = Scripted()
    key = key_elsewhere(node.batches)
    request = node.submit([(GET, key)], [(GET, key), (SET, key)])
    node.tick(FIRST_NS // 1_000_000)
    assert not request.answers
    if is_broken:
        node.batches.on_link_down(node.peers.sent[0][0], "reset")
    node.tick(60_000)
    assert [reply.status for reply in request.replies] == [columns.AGAIN, columns.FAILED, columns.FAILED]
    assert [reply.unknown for reply in request.replies] == [False, False, True]


@pytest.mark.parametrize("fault", ["is_silent", "send"])
def test_write_that_was_never_sent_may_go_to_another_coordinator(fault):
    node = Scripted()
    setattr(node.peers, fault, lambda *arguments: fault == "is_silent")
    assert node.submit([(SET, key_elsewhere(node.batches))]).replies[0].status == columns.AGAIN
    assert (node.peers.sent, len(node.batches)) == ([], 0)


@pytest.mark.parametrize(
    ("error", "waited_ms", "status"),
    [(Misrouted, 99, columns.OK), (Misrouted, 100, columns.FAILED), (Overloaded, 0, columns.AGAIN)],
)
def test_a_refused_forward_is_retried_until_its_deadline(error, waited_ms, status):
    node, refused = Scripted(), batch_of([(SET, 0)])
    request = node.submit([(SET, key_elsewhere(node.batches))], timeout_ms=100)
    refused.link()
    refused.answer(0, columns.FAILED)
    node.peers.answer(0, packets.encode_answers(refused, 0, 1, encode_failures({0: error("no")}, 0, 1)))
    node.tick(waited_ms)
    node.answer_all()
    assert (request.replies[0].status, len(node.batches)) == (status, 0)


@pytest.mark.parametrize(
    ("down", "options", "text"),
    [
        (["n005"], {"w": "each"}, "1 of 2 replicas in site z2"),
        (["n001", "n004"], {"w": "each"}, "0 of 2 replicas in site z1"),
        (["n005"], {"w": 6, "pw": 6}, "5 of 6 replicas"),
        (["n005"], {"w": 5, "pw": 6}, "5 of 6 primaries"),
        (THREE_SITES.names[1:], {"w": "local"}, "1 of 2 replicas"),
    ],
)
def test_a_refusal_names_the_replicas_that_are_lacking(down, options, text):
    node = three_sites(down=down)
    (reply,) = node.submit([(SET, 1)], **options).replies
    assert str(reply.error).startswith(f"{text} can be reached; nothing was done")
    assert (node.peers.sent, node.instruments.refused.value) == ([], 1)


def test_a_missed_quorum_names_its_site():
    node = Scripted(THREE_SITES, n="z0=2,z1=1,z2=1")
    request = node.submit([(SET, 1)], w="each")
    node.peers.sent = [sent for sent in node.peers.sent if THREE_SITES.zones[sent[0]] != "z2"]
    node.answer_all()
    node.tick(60_000)
    assert str(request.replies[0].error).startswith("0 of 1 replicas in site z2 answered; may have")


@pytest.mark.parametrize("is_unsent", [False, True])
def test_a_callback_may_abandon_the_other_requests_of_a_broken_link(is_unsent):
    node = Scripted(n=5)
    answered, lost = [], LAYOUT.names[1]

    def done(batch, runs):
        answered.append(runs)
        node.batches.on_link_down(lost, "reset")

    for key in (1, 2):
        node.batches.submit(batch_of([(SET, key)]), [1], done, RequestOptions(w=5))
    quorums = node.batches.quorums
    if is_unsent:
        quorums.unanswered.abandon_unsent([number for to, _, number, _ in node.peers.sent if to == lost])
    else:
        node.batches.on_link_down(lost, "reset")
    node.answer_all()
    assert (answered, len(node.batches)) == ([[0], [0]], 0)


def test_the_latency_of_a_hedged_read_excludes_the_hedge_delay():
    node = three_sites()
    node.submit([(GET, 1)], r=2)
    node.tick(FIRST_NS // 1_000_000)
    sent_ns = [request.sent_ns for request in node.batches.quorums.requests.values()]
    assert node.instruments.remote_reads.value
    assert (sent_ns[0], sent_ns[-1]) == (node.batches.now_ns() - FIRST_NS, node.batches.now_ns())
