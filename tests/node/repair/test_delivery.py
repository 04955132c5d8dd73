"""Hints and revived keys reach their replicas, and hints that no replica can take are dropped."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from sadik.comms.messages import Kind, encode
from sadik.errors import LimitReached
from sadik.kernels import packets, replica
from sadik.node.data.items import digest_of_name
from sadik.node.repair.anti_entropy import messages as messages
from sadik.node.repair.delivery import RecordDelivery
from tests.network import run
from tests.node.coordinator.scripted_peers import LAYOUT, ME, THREE_SITES, Scripted, item_of, name_of, version
from tests.node.exchange_sides import Side, address

ITEM = item_of(1, version(b"v"))


def delivery_of(node, sync=None):
    members = SimpleNamespace(me=ME, view=node.batches.view)
    return RecordDelivery(node.store, sync or AsyncMock(), node.hints, members, node.peers, None)


def test_a_hint_for_this_node_counts_once_it_is_durable_even_if_it_was_known():
    node, sync = Scripted(), AsyncMock()
    node.store.merge_items([ITEM])
    statuses = run(delivery_of(node, sync).push_hints(ME, [ITEM, item_of(2, b"garbage")]))
    assert list(statuses) == [0, replica.INVALID]
    sync.secure.assert_awaited_once_with(node.store.ticket_last)


@pytest.mark.parametrize(
    ("consistent", "generation", "is_sealed", "kept"),
    [
        (True, 0, False, [0, 0]),
        (False, 1, False, [0, 1]),
        (False, 1, True, [1, 1]),
        (False, 0, False, [1, 1]),
    ],
)
def test_only_refused_hints_from_before_a_conversion_are_dropped(consistent, generation, is_sealed, kept):
    node = Scripted(consistent=consistent)
    bucket = node.store.bucket(b"0")
    node.store.buckets.update(bucket, generation=generation)
    bucket.is_sealed = is_sealed
    items = [(digest, name_of(1), b"refused") for digest in (bytes(16), digest_of_name(bucket, name_of(1)))]
    assert [*map(bool, run(delivery_of(node).push_hints(ME, items)))] == kept


def test_a_replica_that_is_down_gets_a_hint_for_a_revived_key():
    node, down = Scripted(n=5), LAYOUT.names[-1]
    node.peers.is_up = lambda peer, *lane: peer != down
    delivery_of(node).replicate(ITEM)
    assert {peer for peer, *_ in node.peers.sent} - {down} == {*LAYOUT.names[1:-1]}
    assert node.hints.waiting == {down}


def test_a_hint_for_an_unreadable_record_starts_its_repair():
    side, repair = Side(), Mock()
    side.fill(range(2))
    side.engine.corrupt = {address(1)}
    delivery = RecordDelivery(side.store, None, None, None, None, repair)
    assert delivery.local_sets([address(key) for key in range(3)], 1 << 20) == [side.get(0), None, b""]
    repair.assert_called_once_with(address(1))


@pytest.mark.parametrize(("owner", "count"), [("n003", 2), ("n001", 1), ("gone", 2)])
def test_only_another_site_is_asked_which_hints_it_lacks(owner, count):
    node = Scripted(THREE_SITES)
    flags = encode(messages.Flags("", bytes((messages.EQUAL, messages.DIFFERENT))))
    node.peers.call = AsyncMock(
        side_effect=lambda to, kind, *_, **__: flags if kind == Kind.EXCHANGE else b""
    )
    assert run(delivery_of(node).push_hints(owner, [ITEM, item_of(2, ITEM[2])])) == bytes(2)
    assert packets.decode_sets([node.peers.call.call_args.args[2]])[1] == [count]


def test_a_refused_hint_for_a_revived_key_counts_as_lost():
    node, down = Scripted(n=5), LAYOUT.names[-1]
    node.peers.is_up = lambda peer, *lane: peer != down
    node.hints.add_keys = Mock(side_effect=LimitReached("the hint store is full"))
    delivery_of(node).replicate(ITEM)
    assert node.hints.losses == 1
