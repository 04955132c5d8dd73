"""Messages from other coordinators to this node's replica."""

from __future__ import annotations

from sadik.comms.messages import REPLY, Kind
from sadik.comms.transport import Frame
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import digest, packets
from tests.node.cluster import Cluster, run


def test_hint_without_an_owner_does_not_fail_the_other_hints(monkeypatch) -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            assert (await cluster.set("n1", b"k", b"v")).ok
            name = digest.address_name(b"0", b"k")
            batch = columns.Batch.of_sets([(digest.digest(name), name, cluster.holds("n1", b"k"))])
            bad, good = (packets.encode_sets(batch, bytes(4), 2, owner) for owner in (b"", b"n3"))
            peers = cluster.node("n1").peers
            sent = []
            monkeypatch.setattr(peers, "send", lambda *message: sent.append(message) or True)
            hinted = peers._delivery.handlers[Kind.HINTED]
            hinted([(NodeId("n2"), Frame(Kind.HINTED, 1, bad)), (NodeId("n3"), Frame(Kind.HINTED, 2, good))])
            monkeypatch.undo()
            kind = Kind.HINTED | REPLY
            assert [message[:4] for message in sent] == [("n2", kind, 1, (b"\x05",)), ("n3", kind, 2, (b"",))]

    run(scenario())
