"""A refill copies every page of every partition, and stops at a refusal."""

from __future__ import annotations

import pytest

from sadik.errors import Unavailable
from sadik.kernels import replica
from sadik.node.data.batch_store import NOT_STORED
from sadik.node.moves.copy_messages import CopyPage
from sadik.node.moves.refills import Refill
from sadik.node.repair.exchange_comparison import ExchangeProgress
from sadik.node.repair.exchange_messages import unpack
from tests.network import run

PAGES = {b"": CopyPage(b"first", b"1"), b"1": CopyPage(b"", b"2"), b"2": CopyPage(b"last", b"")}


class Replicas:
    """Both ends of a refill. Each stream has the same three pages."""

    def __init__(self, status=replica.KNOWN):
        self.status, self.progress, self.read, self.checks = status, ExchangeProgress(), [], 0
        self.refill = Refill("n2", self.progress, self.on_page, fetcher=self, source=self, peers=self)

    def on_page(self):
        self.checks += 1

    async def paced_page(self, request, reason):
        self.read += [(partition, request.after) for partition in unpack(request.partitions, 2)]
        return PAGES[request.after]

    async def fetch_page(self, node, request):
        page = await self.paced_page(request, 0)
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
    with pytest.raises(Unavailable, match="takes no more data"):
        run(replicas.refill.send(3, [0]))
    assert replicas.read == [(0, b"")]
