"""Prefetches cold records (those not in the page cache) on all their replicas in parallel.

Otherwise a request would first wait for its coordinator's disk, and then for the disks of the other replicas.
A replica also merges writes in their order of arrival, so a write to a cold key would block it.

The coordinator sends PREFETCH with the digests to each live primary, which replies once it has loaded them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from sadik.comms.messages import Kind
from sadik.comms.peers import Answer, Peers
from sadik.env.awaiting import result_of, settle
from sadik.errors import SadikError
from sadik.ids import NodeId
from sadik.members.view import View
from sadik.node.buckets.bucket import Bucket
from sadik.node.data.store import Store
from sadik.node.quorums import selection
from sadik.storage.cold_reads import ColdRead

_CALLS_MAX: Final = 64
"""The limit on prefetches in flight, as a caller and as a replica. Other calls need the remaining slots."""
_RECORDS_MAX: Final = 1024
"""Limits the size of the messages. Further records are fetched only on this node."""
_TIMEOUT_MS: Final = 1000
"""How long a call without a reply counts towards ``_CALLS_MAX``. No request waits for this timeout."""
_GRACE_S: Final = 0.002
"""The time that the other replicas get in addition, for their round trip."""


class Prefetcher:
    """Sends and serves PREFETCH requests. A prefetch is only an optimization, and may fail."""

    def __init__(self, store: Store, peers: Peers, view: Callable[[], View]) -> None:
        self._cold_reads, self._peers, self._view = store.cold_reads, peers, view
        self._calling = self._serving = 0
        peers.serve_later(Kind.PREFETCH, self._serve)

    async def fetch(self, bucket: Bucket, cold: ColdRead) -> None:
        """Load cold records locally, and then wait at most as long again for the other replicas.

        The limit keeps one slow replica from delaying a request whose quorum may not need it.
        """
        loop = asyncio.get_running_loop()
        started_s, replies = loop.time(), self._ask_replicas(bucket, cold.digests[:_RECORDS_MAX])
        await result_of(partial(self._cold_reads.fetch, cold))
        if waiting := [reply for reply in replies if not reply.done()]:
            await asyncio.wait(waiting, timeout=loop.time() - started_s + _GRACE_S)

    def _ask_replicas(self, bucket: Bucket, digests: list[bytes]) -> list[asyncio.Future[None]]:
        view = self._view()
        if view.alone:
            return []
        replies = []
        targets = view.targets(bucket.properties.n, bucket.name)
        shares: dict[int, list[bytes]] = {}
        for digest in digests:
            for number in selection.live_primaries_of(targets, view.partition_of(digest)):
                shares.setdefault(number, []).append(digest)
        for number, share in shares.items():
            if number != view.me and self._calling < _CALLS_MAX:
                reply: asyncio.Future[None] = asyncio.get_running_loop().create_future()
                with suppress(SadikError):
                    done = partial(self._on_reply, reply)
                    self._peers.ask(view.nodes[number], Kind.PREFETCH, b"".join(share), _TIMEOUT_MS, done)
                    self._calling += 1
                    replies.append(reply)
        return replies

    def _on_reply(self, reply: asyncio.Future[None], outcome: bytes | Exception) -> None:
        self._calling -= 1
        settle(reply, None)

    def _serve(self, sender: NodeId, digests: bytes, answer: Answer) -> None:
        if self._serving < _CALLS_MAX and (cold := self._cold_reads.find_cold(digests)) is not None:
            self._serving += 1
            self._cold_reads.fetch(cold, partial(self._on_fetched, answer))
        else:
            answer(b"")

    def _on_fetched(self, answer: Answer, _: None) -> None:
        self._serving -= 1
        answer(b"")
