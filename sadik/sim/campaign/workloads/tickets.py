"""Counters with a single client each, so no write during a network partition has a concurrent one."""

from __future__ import annotations

import random
from itertools import pairwise

from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads.workload import Thread, Workload


class Tickets(Workload):
    """Each client sticks to one node and increments its own counter, which must never go backwards."""

    name = "tickets"
    weight = 0

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        by_site = {trial.sites.get(node): node for node in rng.sample(self.nodes, len(self.nodes))}
        self._calls: dict[str, list[Call]] = {node: [] for node in by_site.values()}

    def threads(self) -> list[Thread]:
        return [self._draw(node, self.client()) for node in self._calls]

    async def _draw(self, node: str, client: Client) -> None:
        trial, calls = self.trial, self._calls[node]
        while not trial.is_over:
            if not trial.holds_tickets:
                command = self.rng.choice(("INCR", "INCR", "GET"))
                calls.append(await client(command, f"ticket:{node}", node=node))
            # A site is stale for only a few round trips after its links return.
            await trial.idle(
                self.rng.uniform(0, 0.1 if trial.site_cut_only.is_open else 1 + len(calls) / 100)
            )

    async def finish(self) -> None:
        for node, calls in self._calls.items():
            drawn = sum(call.done and call.words[0] == "INCR" for call in calls)
            if (read := await self.audit("GET", f"ticket:{node}")).done and int(read.reply or 0) < drawn:
                self.report(Law.KEPT, f"{read} is missing some of {drawn} increments")

    def check(self) -> None:
        for calls in self._calls.values():
            for draw, later in pairwise(call for call in calls if call.done):
                if draw.words[0] != "INCR" or int(later.reply or 0) >= draw.reply + (
                    later.words[0] == "INCR"
                ):
                    continue
                if self.trial.site_cut_only.covers(draw.start_ms, later.end_ms):
                    self.report(Law.KEPT, f"{later} misses the same client's earlier increment {draw}")
                else:
                    self.report_disorder("a counter decreased", draw, later)
