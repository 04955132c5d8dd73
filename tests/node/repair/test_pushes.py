"""Repair pushes: each version set gets a status, and a node in another site gets only those that it lacks."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from sadik.comms.messages import Kind, encode
from sadik.errors import InvalidRequest
from sadik.ids import NodeId
from sadik.kernels import packets, replica
from sadik.node.repair.anti_entropy.messages import DIFFERENT, EQUAL, Flags, decode_exchange_request
from sadik.node.repair.pushes import push, push_hints
from tests.node.exchange_sides import address, name_of, single_value

NODE = NodeId("far")
ITEMS = [(address(key), name_of(key), single_value(1, key)) for key in range(4)]


class Peer:
    """A fake peer. ``payloads`` are its replies to repairs, and ``flags`` is its reply to a comparison."""

    def __init__(self, *payloads: bytes, flags: Flags | None = None) -> None:
        self.payloads = list(payloads)
        self.flags = flags
        self.sent: list[bytes] = []

    async def call(self, node: NodeId, kind: Kind, payload: Any, **options: Any) -> bytes:
        assert node == NODE
        if kind == Kind.EXCHANGE:
            assert decode_exchange_request(payload).digests == b"".join(key for key, _, _ in ITEMS)  # type: ignore
            return encode(self.flags or Flags("", b""))
        batch = packets.decode_sets([payload])[0]
        self.sent += [batch.name(index) for index in range(batch.count)]
        return self.payloads.pop(0)


def view(site: str) -> Any:
    return SimpleNamespace(nodes=[NODE], sites=[site], layout=SimpleNamespace(mark=7))


@pytest.mark.parametrize(
    ("reply", "statuses"),
    [
        (b"", [0, 0, 0, 0]),
        (bytes((replica.MERGED, replica.KNOWN, replica.LIMIT, 5)), [0, 0, replica.LIMIT, 5]),
        (b"\0\0\0", [replica.INVALID] * 4),
    ],
)
def test_only_stored_version_sets_count_as_delivered(reply: bytes, statuses: list[int]) -> None:
    """A hint is kept unless the reply confirms it."""
    assert list(asyncio.run(push(Peer(reply), NODE, ITEMS, "hint"))) == statuses  # type: ignore[arg-type]


def test_empty_push_is_refused() -> None:
    with pytest.raises(InvalidRequest, match="empty list of records"):
        asyncio.run(push(Peer(), NODE, [], "hint"))  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("site", "flags", "sent"),
    [
        ("", None, [0, 1, 2, 3]),
        ("b", Flags("", bytes((EQUAL, DIFFERENT, EQUAL, DIFFERENT))), [1, 3]),
        ("b", Flags("", bytes((EQUAL,))), [1, 2, 3]),
        ("b", Flags("", bytes(4)), []),
        ("b", Flags("another layout", b""), [0, 1, 2, 3]),
    ],
)
def test_remote_node_gets_only_what_it_lacks(site: str, flags: Flags | None, sent: list[int]) -> None:
    peer = Peer(bytes((replica.LIMIT,)) * len(sent), flags=flags)
    statuses = asyncio.run(push_hints(peer, view(site), NODE, ITEMS))  # type: ignore[arg-type]
    assert peer.sent == [ITEMS[number][1] for number in sent]
    assert [number for number, status in enumerate(statuses) if status] == sent
