"""A refill starts only if a replica lacks many keys, copies every page, and stops at a refusal."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from sadik.errors import Unavailable
from sadik.kernels import packets, replica
from sadik.node.buckets.properties import BucketProperties
from sadik.node.data.batch_store import NOT_STORED
from sadik.node.rebalancing.copy_messages import CopyPage, CopyRequest
from sadik.node.rebalancing.copy_source import CopySource
from sadik.node.rebalancing.refills import Refill
from sadik.node.repair.anti_entropy.messages import pack, unpack
from sadik.node.repair.anti_entropy.statistics import ExchangeProgress
from tests.network import run
from tests.node.exchange_sides import BUCKET, DirectExchange, Side, name_of, single_value

PAGES = {b"": CopyPage(b"first", b"1"), b"1": CopyPage(b"", b"2"), b"2": CopyPage(b"last", b"")}


class Replicas:
    """Both ends of a refill. Each stream has the same three pages."""

    def __init__(self, status=replica.KNOWN):
        self.status, self.progress, self.read, self.checks = status, ExchangeProgress(), [], 0
        self.refill = Refill("n2", self.progress, self.on_page, fetcher=self, source=self, peers=self)

    def on_page(self):
        self.checks += 1

    async def throttled_page(self, request, reason):
        self.read += [(partition, request.after) for partition in unpack(request.partitions, 2)]
        return PAGES[request.after]

    async def fetch_page(self, node, request):
        page = await self.throttled_page(request, 0)
        return page, bool(page.packet)

    async def call(self, node, kind, packet, **options):
        assert packet
        return bytes((replica.MERGED, self.status))


@pytest.mark.parametrize(("direction", "counter"), [("fetch", "bytes_received"), ("send", "bytes_sent")])
def test_each_page_is_copied_once_and_followed_by_a_check(direction, counter):
    replicas = Replicas()
    run(getattr(replicas.refill, direction)(3, range(6)))
    assert sorted(replicas.read) == [(partition, after) for partition in range(6) for after in PAGES]
    assert replicas.progress == ExchangeProgress(keys_repaired=8, **{counter: 4 * len(b"firstlast")})
    assert replicas.checks == 4 * len(PAGES)


def test_a_full_replica_ends_the_refill():
    replicas = Replicas(NOT_STORED)
    with pytest.raises(Unavailable, match="cannot store the transferred records"):
        run(replicas.refill.send(3, [0]))
    assert replicas.read == [(0, b"")]


@pytest.mark.parametrize(
    ("common", "here", "there", "directions"),
    [
        (0, 0, 300, ["fetch"]),
        (0, 300, 0, ["send"]),
        (0, 300, 300, ["fetch", "send"]),
        (0, 5, 300, ["fetch"]),
        (0, 20, 20, []),
        (600, 0, 20, []),
    ],
)
def test_pages_go_only_to_a_replica_that_lacks_many_keys(common, here, there, directions):
    initiator, responder, copied = Side(1, partition_bits=0), Side(2, partition_bits=0), []
    initiator.fill(range(common + here))
    responder.fill([*range(common), *range(1000, 1000 + there)])

    async def note(direction):
        copied.append(direction)

    exchange = DirectExchange(initiator, responder)
    exchange.pages = SimpleNamespace(fetch=lambda *_: note("fetch"), send=lambda *_: note("send"))
    exchange.run()
    assert (copied, initiator.contents()) == (directions, responder.contents())


def source_of(side, throttle=None, bytes_max=1 << 20):
    peers = SimpleNamespace(serve=lambda kind, handler: None)
    return CopySource(
        side.engine,
        side.buckets,
        0,
        bytes_max=bytes_max,
        peers=peers,
        throttle=throttle,
        clock=side.store.clock,
    )


@pytest.mark.parametrize("is_cache", [False, True])
def test_page_is_throttled_and_omits_keys_that_were_evicted_meanwhile(is_cache):
    side, sizes = Side(), []
    side.buckets.set_properties(BUCKET, BucketProperties(evict=is_cache, bytes_max=1 << 30))
    side.fill([1])

    async def evict():
        side.lose(1)

    throttle = SimpleNamespace(count=lambda worked_ns, size: sizes.append(size), rest_before_reply=evict)
    page = run(source_of(side, throttle).throttled_page(CopyRequest(3, pack([0], 2), b"")))
    assert (bool(page.packet), any(sizes)) == (not is_cache, True)


@pytest.mark.parametrize("excess", [0, 1])
def test_a_page_omits_a_last_record_that_exceeds_the_message_limit(excess):
    side = Side()
    side.fill([1, 2])
    source = source_of(side, bytes_max=2 * len(name_of(1) + single_value(1, 1)) - excess)
    assert packets.decode_sets([source.page(CopyRequest(3, pack([0], 2), b"")).packet])[0].count == 2 - excess
