"""Runs anti-entropy at a node of a fallback site, which serves keys in place of unavailable replicas.

A bucket with ``w=local`` acknowledges a write within one site, so this node may lack writes that a third site
has. Until an anti-entropy round succeeds, its ``local`` reads therefore include the primaries of all sites
(``node/takeover/site_failover.py``). This worker runs that round, and reports its success to ``Takeover``,
which makes the reads local again. Any change of the available nodes voids the round, even a running one.
"""

from __future__ import annotations

import asyncio
from typing import Final

from sadik.env.backoff import Backoff
from sadik.node.background import BackgroundWorker
from sadik.node.repair.anti_entropy.rounds import AntiEntropy
from sadik.node.takeover.service import Takeover

_SETTLE_S: Final = 1.0
"""The delay before a round. Nodes of a site fail and return one by one, and each change voids a round."""
_ROUND_TIMEOUT_MS: Final = 600_000
_RETRIES: Final = Backoff(1000, 15_000)


class FallbackSiteRepair(BackgroundWorker):
    """At a fallback site, runs anti-entropy with all live replicas whenever the available nodes change."""

    def __init__(self, takeover: Takeover, anti_entropy: AntiEntropy) -> None:
        # The name is the `job` label of metrics, so it must not change.
        super().__init__("stand-in repair")
        self._takeover, self._anti_entropy = takeover, anti_entropy
        self._changed = asyncio.Event()
        takeover.site_failover.on_change.subscribe(self._changed.set)

    async def _run(self) -> None:
        while True:
            self._changed.clear()
            await asyncio.sleep(_SETTLE_S)
            failures = 0
            while not self._changed.is_set() and self._takeover.needs_anti_entropy():
                if not await self._anti_entropy.compare_with_live(_ROUND_TIMEOUT_MS):
                    failures += 1
                    await asyncio.sleep(_RETRIES.after(failures) / 1000)
                # A node that became available during the round was not compared, and may have more writes.
                elif not self._changed.is_set():
                    self._takeover.note_anti_entropy()
            await self._changed.wait()
