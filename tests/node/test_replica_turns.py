"""The messages of a turn are served as one batch, and each gets its own reply."""

from __future__ import annotations

from sadik.comms.messages import REPLY, Kind
from sadik.comms.transport import Frame
from sadik.kernels import batch as columns
from sadik.kernels import digest, packets, replica
from sadik.node.data.items import WRITE, encode_items
from tests.node.cluster import Cluster, run


def served(node, kind, payloads):
    """The payloads of a node's replies to the messages of one turn, by the number of their message."""
    replies, send = {}, node.peers.send

    def note(to, reply_kind, request, parts, lane=0):
        assert (to, reply_kind) == ("n2", kind | REPLY)
        replies[request] = parts[0]

    node.peers.send = note
    node.peers.inbox.put("n2", 0, [Frame(kind, number, payload) for number, payload in enumerate(payloads)])
    node.peers._delivery.deliver()
    node.peers.send = send
    return replies


def item(key, version_set):
    name = digest.address_name(b"0", key)
    return digest.digest(name), name, version_set


def test_invalid_version_set_or_packet_fails_only_its_own_message() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            assert (await cluster.set("n1", b"k", b"v", w=3)).ok
            good = cluster.holds("n1", b"k")
            known, new = (encode_items([item(key, good)], WRITE) for key in (b"k", b"new"))
            mixed = encode_items([item(b"other", good), item(b"bad", b"no version set")], WRITE)
            half = bytes((replica.MERGED, replica.INVALID))
            assert served(cluster.node("n1"), Kind.SETS, [known, mixed, new]) == {0: b"", 1: half, 2: b""}
            assert cluster.holds("n1", b"new") == cluster.holds("n1", b"other") == good
            assert served(cluster.node("n1"), Kind.SETS, [b"\1", new]) == {
                0: bytes((replica.INVALID,)),
                1: b"",
            }

    run(scenario())


def test_a_read_gets_the_sets_that_differ_and_a_malformed_one_no_reply() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            assert (await cluster.set("n1", b"k", b"v", w=3)).ok
            held = cluster.holds("n1", b"k")
            # A batch that has not run has the fingerprints of absent keys.
            stored, absent = (
                packets.encode_reads(columns.Batch.of_sets([item(key, held)]), bytes(4))
                for key in (b"k", b"none")
            )
            replies = served(cluster.node("n1"), Kind.READS, [absent, b"\1", stored])
            assert (list(replies), replies[0]) == ([0, 2], b"")
            assert packets.decode_differences(replies[2], 1) == [(0, replica.DIFFERENT, held)]

    run(scenario())
