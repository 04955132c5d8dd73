"""Anti-entropy accepts messages of maximum size, and never reports a partition that it has not covered."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock

import msgspec
import pytest

from sadik.errors import ProtocolError
from sadik.kernels import replica
from sadik.node.repair.anti_entropy import messages as messages
from sadik.node.repair.anti_entropy.comparison import MerkleComparison
from sadik.node.repair.anti_entropy.replies import read_page
from sadik.node.repair.anti_entropy.statistics import ExchangeProgress
from sadik.node.repair.oversized import OversizedSets
from tests.network import in_virtual_time, run
from tests.node.exchange_sides import (
    BASE_TIMESTAMP,
    BUCKET,
    ExchangeCluster,
    Side,
    address,
    name_of,
    single_value,
)


def ask(side, message, kind):
    return msgspec.msgpack.decode(side.answers.answer(message), type=kind)


@pytest.mark.parametrize(
    ("limit", "make_request"),
    [
        (
            messages.SETS_KEYS_MAX,
            lambda count: messages.Sets(bytes(16 * count), bytes(8 * count), bytes(8 * count)),
        ),
        (messages.SAME_KEYS_MAX, lambda count: messages.Same(7, bytes(16 * count), bytes(8 * count))),
        (messages.LEAVES_MAX, lambda count: messages.Keys(3, messages.pack(range(count), 4), b"")),
    ],
)
def test_request_may_reach_its_size_limit(limit, make_request):
    side = Side()
    for count in (1, limit):
        assert side.answers.answer(make_request(count))
    for count in (0, limit + 1):
        with pytest.raises(ProtocolError):
            side.answers.answer(make_request(count))


@pytest.mark.parametrize(("share", "count"), [(0.5, 2), (2, 1)])
def test_reply_fills_a_page_and_has_at_least_one_value(share, count):
    side = Side()
    side.fill(range(3), bytes(int(messages.PAGE_BYTES_MAX * share) - len(single_value(1, 1, b""))))
    request = messages.Sets(b"".join(map(address, range(3))), bytes(24), bytes(24))
    assert len(ask(side, request, messages.Items).sets) == count
    listing = side.local_replica.list_keys(3, range(1 << side.local_replica.bits), b"")
    assert (len(listing.digests) // 16, bool(listing.last)) == (count, True)


@pytest.mark.parametrize(("digests", "last"), [(b"", address(1)), (b"", b"\xff"), (address(1), b"")])
def test_a_page_of_keys_must_advance(digests, last):
    with pytest.raises(ProtocolError):
        read_page(messages.Listing(digests, bytes(len(digests) // 2), last), [0], address(1), 0)


@pytest.mark.parametrize(
    "fault", ["none", "unreadable", "refused", "moving", "rebuilt here", "rebuilt there"]
)
def test_a_partition_is_covered_only_if_all_of_its_records_have_arrived(fault):
    local, remote, roots = Side(1), Side(2), []
    remote.fill([1])

    async def call(payload):
        match request := messages.decode_exchange_request(payload), fault:
            case messages.Roots(), "rebuilt here" if roots:
                local.trees.rebuild()
            case messages.Roots(), _:
                roots.append(request)
            case messages.Nodes(), "rebuilt there":
                remote.trees.rebuild()
            case messages.Sets(), "unreadable":
                remote.engine.corrupt = {address(1)}
            case messages.Sets(), "refused":
                remote.engine.put(
                    address(1), name_of(1), single_value(1, BASE_TIMESTAMP), remote.buckets.get(BUCKET).space
                )
        return remote.answers.answer(request)

    async def pause():
        if fault == "moving":
            local.put(1, single_value(2, 5 + len(roots)))
            remote.put(1, single_value(1, 5 + len(roots)))

    comparison = MerkleComparison(
        local.local_replica,
        begin=local.begin(),
        shared=lambda n: range(8),
        progress=ExchangeProgress(),
        call=call,
        push=AsyncMock(),
        pause=pause,
    )
    run(comparison.run(3))
    assert {*range(8)} - comparison.covered == (
        set() if fault == "none" else {local.trees.partition_of(address(1))}
    )


@pytest.mark.parametrize("flushing", [0, 1])
@in_virtual_time
async def test_a_round_waits_until_flushed_keys_have_left_the_trees(flushing):
    cluster = ExchangeCluster(2)
    sides, service = list(cluster.sides.values()), cluster.services["n000"]
    sides[1].fill([1])
    sides[flushing].trees.retiring[99] = 3, b""
    asyncio.get_running_loop().call_later(1, sides[flushing].build)
    service.start()
    assert await service.compare_with_live(30_000)


def test_version_set_may_fill_a_message_and_the_first_oversized_ones_are_reported(caplog):
    side, push = Side(), AsyncMock(side_effect=lambda items: bytes(len(items)))
    oversized = OversizedSets(side.engine, 160 << 10)
    payload = bytes(oversized.bytes_max - len(single_value(1, 1, b"")))
    side.fill(range(17), payload + b"x")
    side.fill([17], payload)
    items = [(address(key), name_of(key), side.get(key)) for key in (0, *range(18))]
    assert list(run(oversized.send(push, items))) == [*18 * [replica.LIMIT], 0]
    assert len(oversized.keys()) == len(caplog.records) == 16
    side.put(0, single_value(1, 99, payload))
    assert len(oversized.keys()) == 15
