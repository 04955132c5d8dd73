"""Failback: returns the keys of a ``w=local`` bucket to their preferred site, once it has caught up.

**Purpose.** While a site is starting, paused or partitioned, a fallback site serves its keys and marks its
primaries as stale (``node/takeover/site_failover.py``). Local quorums of different sites do not intersect, so
the stale nodes must get those writes before they serve again.

**Messages.** The stale marks travel in the nodes' takeover views. Each step below is a round of PAUSE calls
(``WritePauses.pause_and_replicate`` in ``pauses.py``).

**States.** A node is *stale* while some node marks it. A stale node that is healthy, and for which no hints
wait, is *returning*. The returning node with the lowest name runs the *hand-over*, in the same steps as a
planned change of the bucket's home site:

1. The returning nodes run anti-entropy.
2. The running nodes hold the bucket's writes briefly, and drain those in flight.
3. Each node removes its marks on the returning nodes, if it still holds the writes and has no hints for them.
4. Writes resume.

**Invariant.** Marks are removed by step 3, never by a timer or a restored link. If an earlier step fails, the
fallback site keeps serving, and the hand-over is retried with backoff.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from sadik.env.backoff import Backoff
from sadik.errors import SadikError
from sadik.node.background import BackgroundWorker, WorkProgress
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.keyspace.messages import PauseRequest
from sadik.node.keyspace.pauses import WritePauses
from sadik.node.takeover.service import Takeover

log = logging.getLogger("sadik.members")

_POLL_S: Final = 0.25
_RETRIES: Final = Backoff(500, 15_000)


class Failback(BackgroundWorker):
    """Runs the hand-over of each bucket in which this node has the lowest name of the returning nodes."""

    def __init__(
        self, batches: BatchCoordinator, buckets: BucketRegistry, takeover: Takeover, pauses: WritePauses
    ) -> None:
        super().__init__("failback")
        self._batches, self._buckets, self._takeover, self._pauses = batches, buckets, takeover, pauses
        self._site_failover = takeover.site_failover
        self._wake = asyncio.Event()
        takeover.on_stale.subscribe(self._wake.set)
        takeover.enable_site_failover()

    def progress(self) -> list[WorkProgress]:
        return [WorkProgress("failback")] if self._is_stale else []

    @property
    def _is_stale(self) -> bool:
        return self._batches.node in self._site_failover.all_marked()

    async def _run(self) -> None:
        while True:
            failures = 0
            while self._is_stale:
                await asyncio.sleep(_POLL_S)
                results = await asyncio.gather(*map(self._hand_over, self._due()))
                errors = [error for error in results if error]
                if results and not errors:
                    failures = 0
                if errors:
                    failures += 1
                    log.warning(
                        "failback failed; the fallback site continues to serve this site's keys: %s",
                        max(errors),
                    )
                    await asyncio.sleep(_RETRIES.after(failures) / 1000)
            self._wake.clear()
            await self._wake.wait()

    def _due(self) -> list[PauseRequest]:
        """Return a request for each hand-over that this node should run now."""
        ready = self._takeover.ready_to_return()
        site_of = self._batches.view.layout.zones
        due: list[PauseRequest] = []
        # `holders` maps each node that has marks in the bucket to the nodes that it has marked.
        for name, holders in self._site_failover.by_bucket().items():
            bucket = self._buckets.get(name)
            returning = sorted(ready.intersection(node for nodes in holders.values() for node in nodes))
            # Only the first returning node runs the hand-over, for all of them.
            if returning[:1] == [self._batches.node] and not bucket.is_converting:
                # With a home, the coordinators change for the clients of all sites. Without one, only the
                # sites that hold marks need the pause, because the clients of other sites keep their
                # coordinators.
                paused_sites = {*site_of.values()} if bucket.properties.home else {*map(site_of.get, holders)}
                unpaused = tuple(node for node, site in site_of.items() if site not in paused_sites)
                due.append(PauseRequest(name, returning=tuple(returning), unpaused=unpaused))
        return due

    async def _hand_over(self, request: PauseRequest) -> str:
        """Run one hand-over. Returns the reason for a failure, or ``""``."""
        try:
            async with self._pauses.pause_and_replicate(request, request.returning):
                # Steps 1 and 2 are done. Steps 3 and 4 run when this block ends.
                log.info("failback: %s caught up with the fallback site", ", ".join(request.returning))
        except SadikError as error:
            return str(error)
        return ""
