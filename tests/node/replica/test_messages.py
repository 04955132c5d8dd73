"""A replica's answers to single messages, also as a relay and as a fallback."""

from __future__ import annotations

from array import array

import pytest

from sadik.comms.messages import REPLY, Kind, encode
from sadik.comms.transport import Frame
from sadik.kernels import packets, replica, versions
from sadik.node.coordinator.relays import PassedMessage, RelayedSets, SpreadMessage
from sadik.node.data.batch_store import NO_MEMORY
from sadik.node.data.items import HINT, REFILL, WRITE, encode_items
from sadik.node.replica.hinted_reads import compare_with_hints
from sadik.node.replica.service import ReplicaService
from sadik.storage.service import SyncService
from tests.api.resp_node import HandWorker
from tests.node.coordinator.scripted_peers import THREE_SITES, Scripted, item_of, version
from tests.node.store import GET, pending_batch_of

SAME_SITE, REMOTE = "n003", "n001"
ITEM = item_of(1, version(b"v"))
PACKET = encode_items([ITEM], WRITE)
FIRST = bytes(4)


class Replica(Scripted):
    def __init__(self, down=(), n="z0=2,z1=2,z2=2"):
        super().__init__(THREE_SITES, down, n=n)
        sync = SyncService(self.store.engine, HandWorker(), self.store.clock, "never", 1000)
        ReplicaService(
            peers=self.peers,
            store=self.store,
            sync=sync,
            hints=self.hints,
            hint_sync=sync,
            instruments=self.instruments,
            view=lambda: self.batches.view,
        )

    def receive(self, kind, *payloads, sender=REMOTE):
        """Handle some messages in one turn, and return the messages sent in response."""
        self.peers.sent = []
        self.peers.handlers[kind]([(sender, Frame(kind, *message)) for message in enumerate(payloads)])
        return self.peers.sent


@pytest.mark.parametrize("kind", [Kind.SETS, Kind.REPAIRS, Kind.HINTED])
def test_a_malformed_packet_fails_alone(kind):
    assert Replica().receive(kind, b"garbage", encode_items([ITEM], WRITE, b"n002")) == [
        (REMOTE, kind | REPLY, 0, bytes((replica.INVALID,))),
        (REMOTE, kind | REPLY, 1, b""),
    ]


def test_a_malformed_read_gets_no_answer():
    reads = packets.encode_reads(pending_batch_of((GET, b"a")).batch, FIRST)
    assert Replica().receive(Kind.READS, b"garbage", reads) == [(REMOTE, Kind.READS | REPLY, 1, b"")]


@pytest.mark.parametrize("kind", [Kind.SETS, Kind.HINTED])
def test_an_overfull_replica_refuses_new_values(kind):
    node = Replica()
    node.store.memory.note(2, 1)
    assert node.receive(kind, PACKET) == [(REMOTE, kind | REPLY, 0, bytes((NO_MEMORY,)))]


def test_only_a_refill_learns_which_sets_were_new():
    node = Replica()
    answers = [
        node.receive(Kind.SETS, encode_items([ITEM], reason))[0][3] for reason in (REFILL, REFILL, WRITE)
    ]
    assert answers == [bytes((replica.MERGED,)), bytes((replica.KNOWN,)), b""]


def test_relay_forwards_sets_or_tells_the_coordinator_that_it_cannot():
    node, request = Replica(), encode(SpreadMessage(PACKET, (RelayedSets(SAME_SITE, 9, FIRST),)))
    own, passed = (REMOTE, Kind.SETS | REPLY, 1, b""), encode(PassedMessage(REMOTE, PACKET))
    assert node.receive(Kind.SPREAD, b"garbage", request) == [(SAME_SITE, Kind.PASSED, 9, passed), own]
    assert Replica().receive(Kind.PASSED, b"garbage", passed, sender=SAME_SITE) == [own]
    send = node.peers.send
    node.peers.send = lambda to, *message: to != SAME_SITE and send(to, *message)
    assert node.receive(Kind.SPREAD, b"garbage", request) == [(REMOTE, Kind.SPREAD | REPLY, 9, b""), own]


@pytest.mark.parametrize(
    ("sender", "options", "receivers"),
    [
        (REMOTE, {}, [SAME_SITE]),
        (SAME_SITE, {}, []),
        (REMOTE, {"down": [SAME_SITE]}, []),
        (REMOTE, {"n": "z1=2,z2=2"}, []),
    ],
)
def test_new_hints_from_another_site_go_to_the_live_replicas_of_this_one(sender, options, receivers):
    node = Replica(**options)
    for expected in (receivers, []):
        sent = node.receive(Kind.SETS, encode_items([ITEM], HINT), sender=sender)
        assert [to for to, kind, *_ in sent if kind == Kind.SETS] == expected


def test_a_fallback_compares_its_hints_until_its_answer_reaches_the_read_limit():
    node = Replica()
    large = version(bytes(node.store.read_bytes_max - len(version(b""))))
    items = [item_of(key, large) for key in range(4)]
    node.hints.add_sets(REMOTE, items)
    digests = [digest for digest, *_ in items]
    theirs = array("Q", [*(versions.fingerprint(digest, large) for digest in digests[:2]), 0, 0])
    compared = compare_with_hints(node.store, node.hints, bytearray().join(digests), bytearray(theirs))
    assert list(compared.status) == [replica.SAME, replica.SAME, replica.DIFFERENT, replica.UNREADABLE]
    assert compared.sets == large
