"""A round on a strongly consistent bucket. Clocks step too, and all replies must be linearizable."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

import msgspec

from sadik.sim.checkers import Violation
from sadik.sim.checkers.bounds import limits_hold
from sadik.sim.checkers.oracle import Oracle
from sadik.sim.history import End
from sadik.study.histories.accesses import by_key
from tests.system.cluster_harness import ClusterNode, wait_until
from tests.system.torture import disks, stepped_node
from tests.system.torture.exact_clients import Client, Findings, Outcome
from tests.system.torture.rounds import EQUAL_S, READY_S, Round, now_ms
from tests.system.torture.schedule import CLOCKS

WORKERS: Final = 6
LOCKERS: Final = 3


class ExactRound(Round):
    """Makes database 0 strongly consistent, and uses registers, counters, transactions and a lock in it."""

    lanes = (*Round.lanes, CLOCKS)

    @staticmethod
    def prepare(node: ClusterNode) -> None:
        stepped_node.prepare(node)

    async def _exercise(self, seconds: float) -> None:
        await asyncio.to_thread(wait_until, self._make_strong, READY_S, "database 0 is strongly consistent")
        findings, is_over = Findings(f"r{self.number}:"), threading.Event()
        path = self.cluster.directory / "counter"
        path.write_text("0")
        seed = f"{self._seed}/{self.number}"
        clients = [
            Client(f"c{index}", self.cluster.nodes, findings, seed) for index in range(WORKERS + LOCKERS)
        ]
        with ThreadPoolExecutor(len(clients)) as pool:
            futures = [pool.submit(client.work, is_over) for client in clients[:WORKERS]]
            futures += [pool.submit(client.count_in_file, path, is_over) for client in clients[WORKERS:]]
            try:
                await self._disturb(seconds)
            finally:
                is_over.set()
        for name in self._machines.names:
            self._machines.set_clock(name, 0)
        for future in futures:
            future.result()
        if await self._heal(End(now_ms())):
            await asyncio.to_thread(self._use_everything, clients[0], findings)
        for client in clients:
            client.close()
        self.found += findings.judge(int(path.read_text()))
        lines = msgspec.json.Encoder().encode_lines(findings.accesses)
        (self.cluster.directory / f"round-{self.number}-accesses.jsonl").write_bytes(lines)
        self.counts.update(f"requests {outcome}" for outcome in findings.outcomes)
        self.counts["checked increments under the lock"] = len(findings.locked)

    def _judge(self) -> list[Violation]:
        return limits_hold(Oracle(self.history))

    def _make_strong(self) -> bool:
        return bool(self.cluster[0].document("PATCH", "/v1/buckets/0", {"consistent": True})["consistent"])

    def _use_everything(self, client: Client, findings: Findings) -> None:
        """Each key must serve again, and then all of its replicas must hold the same record."""
        keys = list(by_key(findings.accesses))
        requests: list[Callable[[], Outcome]] = [partial(client.read, key.decode()) for key in keys]
        requests += [partial(client.increment, key) for key in findings.increments]
        requests += [partial(client.transfer, pair) for pair in findings.transfers]
        try:
            for request in requests:
                wait_until(lambda ask=request: ask().name == "done", READY_S, f"{request} is served")
            primaries = self._owners(keys)

            def are_equal() -> bool:
                sets = {node.name: disks.held(node, keys) for node in self.cluster.nodes}
                assert not (found := disks.differences(sets, primaries, now_ms())), found[:5]
                return True

            wait_until(are_equal, EQUAL_S, "replicas are equal", every_s=0.3)
        except AssertionError as error:
            self.found.append(Violation("C1", str(error)))
