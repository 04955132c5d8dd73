"""Messages of other coordinators to this node's replica."""

from __future__ import annotations

from sadik.comms.messages import REPLY, Kind
from sadik.comms.transport import Frame
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import digest, packets
from tests.node.cluster import cluster, run


def test_a_hint_without_an_owner_does_not_cost_the_others_theirs(monkeypatch) -> None:
    async def story() -> None:
        async with cluster(3) as one:
            assert (await one.set("n1", b"k", b"v")).ok
            name = digest.address_name(b"0", b"k")
            batch = columns.Batch.of_sets([(digest.digest(name), name, one.holds("n1", b"k"))])
            bad, good = (packets.encode_sets(batch, bytes(4), 2, owner) for owner in (b"", b"n3"))
            peers = one.node("n1").peers
            sent = []
            monkeypatch.setattr(peers, "send", lambda *message: sent.append(message) or True)
            hinted = peers._delivery.handlers[Kind.HINTED]
            hinted([(NodeId("n2"), Frame(Kind.HINTED, 1, bad)), (NodeId("n3"), Frame(Kind.HINTED, 2, good))])
            monkeypatch.undo()
            kind = Kind.HINTED | REPLY
            assert [message[:4] for message in sent] == [("n2", kind, 1, (b"\x05",)), ("n3", kind, 2, (b"",))]

    run(story())
