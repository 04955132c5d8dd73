"""Runs the clients of the strongly consistent bucket, and inspects the bucket's replicas.

``profiles/world.py`` calls this. It reports three invariants: A2, no partition is salvaged; A3, after healing
every key is served and every replica follows its leader; A4, the replicas hold equal records, without
siblings or hints. A1 is linearizability (``checkers/linearizability.py``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterator, Sequence
from typing import Any, Final

from sadik.features.consistent.bucket import StrongBucket
from sadik.features.consistent.following import Following
from sadik.features.consistent.term import Term
from sadik.features.consistent.voting import CONDITIONS, INTACT
from sadik.kernels import versions
from sadik.sim.clients.client import OperationJournal
from sadik.sim.exact.client import StrongClient
from sadik.sim.exact.drawing import CLIENTS, keys_in
from sadik.sim.exact.steps import STRONG_BUCKET, StrongStep
from sadik.sim.nodes.cluster import SimCluster, entries_of
from sadik.sim.nodes.node import SimNode
from sadik.sim.profiles.run_plan import Plan
from sadik.sim.records.findings import Findings
from sadik.sim.records.sometimes import RareStateCounts

SERVE_WITHIN_S: Final = 15.0
"""Once all nodes know of each other again, each key must be served within so many seconds."""
SETTLE_WITHIN_S: Final = 30.0
_FIRST_CLIENT: Final = 20
"""The first client number. Clients of the eventually consistent bucket have lower numbers."""
_POLL_S: Final = 0.1
_WHOLE_READS: Final = {"h": "HGETALL {}", "s": "SMEMBERS {}", "l": "LRANGE {} 0 -1", "m": "LRANGE {} 0 -1"}


class StrongBucketChecks:
    """Runs and checks a run's strongly consistent bucket. It does nothing if the run has none."""

    def __init__(
        self,
        plan: Plan,
        cluster: SimCluster,
        journal: OperationJournal,
        findings: Findings,
        sometimes: RareStateCounts,
    ) -> None:
        self._plan = plan
        self._cluster = cluster
        self._findings = findings
        self._sometimes = sometimes
        self._journal = journal
        self._has_strong_bucket = self._plan.shape.exact_n > 0
        self._last_read_values: dict[str, str] = {}
        self._last_node_with_loss = ""

    def _client(self, number: int) -> StrongClient:
        addresses = [(node.name, node.address) for node in self._cluster.nodes.values()]
        timeout_s = 1.5 * self._plan.shape.request_timeout_ms / 1000
        return StrongClient(
            _FIRST_CLIENT + number, self._journal, addresses, self._last_read_values, timeout_s
        )

    def _spawn(self, client: StrongClient, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return self._cluster.loop.spawn(client.process, work, "client")

    def start_clients(self, within_s: float) -> list[asyncio.Task[None]]:
        works = []
        for number in range(CLIENTS if self._has_strong_bucket else 0):
            client = self._client(number)
            steps = [step for step in self._plan.exact_steps if step.client == number]
            works.append(self._spawn(client, client.run(steps, within_s)))
        return works

    def may_lose(self, name: str) -> bool:
        """Whether a node may lose its data now. The previous loss of another node must be repaired first."""
        cluster = self._cluster
        if self._has_strong_bucket and self._last_node_with_loss not in ("", name):
            if not cluster.is_ready() or any(self._unsettled_reasons()) or cluster.differences(rot=True):
                return False
            self._sometimes.see("second voter lost")
        self._last_node_with_loss = name
        return True

    def count(self, node: SimNode) -> None:
        """Report A2 if a node has salvaged partitions. Called before each run of the node ends."""
        if self._has_strong_bucket and (salvaged := node.node.strong.counts.salvaged):
            self._findings.add("A2", f"{node.name} has salvaged {salvaged} partitions")

    # After healing.

    async def read_everything(self) -> None:
        """Read each key, and write in each slot. The nodes take turns."""
        names = list(self._cluster.nodes)
        keys, client = keys_in(self._plan.exact_steps), self._client(CLIENTS)
        commands = [_WHOLE_READS.get(key[-1], "GET {}").format(key) for key in keys]
        commands += dict.fromkeys(f"SET {key[:-1]}z last" for key in keys)
        nodes = [names.index(node.name) for node in self._cluster.up()]
        until_s = self._cluster.loop.now_s + SERVE_WITHIN_S

        async def read() -> None:
            for turn, command in enumerate(commands, self._plan.seed):
                step = StrongStep(CLIENTS, 0, nodes[turn % len(nodes)], "pipeline", (command,))
                while (request := (await client.take(step))[0]).outcome != "done":
                    if self._cluster.loop.now_s > until_s:
                        self._findings.add(
                            "A3", f"{request.node} failed to serve {command}: {request.reason}"
                        )
                        return
                    await asyncio.sleep(_POLL_S)

        if commands:
            await self._cluster.wait_for([work := self._spawn(client, read())], "all keys are read", 60)
            work.result()

    async def wait_until_converged(self) -> None:
        """Wait until all replicas follow their leaders, and have the same records."""
        loop = self._cluster.loop
        until_s = loop.now_s + SETTLE_WITHIN_S
        while self._has_strong_bucket:
            finding = "A3", next(self._unsettled_reasons(), "")
            if not finding[1]:
                finding = "A4", next(self._differences(), "")
            if not finding[1]:
                return
            if loop.now_s > until_s:
                self._findings.add(*finding)
                return
            await asyncio.sleep(_POLL_S)

    def look(self) -> None:
        """Report keys that were stored as hints or without their leader, and count rare states."""
        for key in self._cluster.witness.copies:
            if key.startswith(b"{"):
                self._findings.add(
                    "A4", f"{key.decode()} was stored as a hint, or without going through its leader"
                )
        for request in self._journal.history.exact:
            self._sometimes.see("exact outcome unknown", int(request.outcome == "unknown"))
            if request.watched:
                self._sometimes.see("watched key unchanged", int(request.outcome == "done"))
                self._sometimes.see("watched key changed", int(request.reason.startswith("CHANGED")))

    def _buckets(self) -> dict[str, StrongBucket]:
        buckets = {node.name: node.node.strong.buckets.get(STRONG_BUCKET) for node in self._cluster.up()}
        return {name: bucket for name, bucket in buckets.items() if bucket is not None}

    def _unsettled_reasons(self) -> Iterator[str]:
        """Yield the reasons why some replica is not yet a voter that has caught up with its leader."""
        buckets = self._buckets()
        if len(buckets) < len(self._cluster.up()) or self._cluster.is_moving():
            yield "the layout is still changing, or a node does not know the strongly consistent bucket"
            return
        for partition, wanted in enumerate(next(iter(buckets.values())).assigned):
            live = [buckets[name] for name in wanted if name in buckets]
            terms = [role for bucket in live if isinstance(role := bucket.routes()[partition], Term)]
            if len(terms) != 1:
                yield f"partition {partition} has {len(terms)} leaders among {', '.join(wanted)}"
            else:
                yield from _lagging_replicas(live, terms[0], partition)

    def _differences(self) -> Iterator[str]:
        """Describe the records that are misplaced, differ between replicas, or have siblings."""
        buckets = self._buckets()
        held: dict[tuple[int, bytes], dict[str, bytes | None]] = {}
        for name, bucket in buckets.items():
            hard_state = bucket.hard_state
            for entry in entries_of(hard_state.store.engine):
                if hard_state.bucket.owns_space(entry.space):
                    record_id = hard_state.partition_of(entry.digest), entry.digest
                    held.setdefault(record_id, {})[name] = entry.value
        for (partition, digest), values in held.items():
            wanted = [name for name in next(iter(buckets.values())).assigned[partition] if name in buckets]
            label = f"the record {digest.hex()} of partition {partition}"
            # A node repairs a damaged record only after a read.
            readable = {value for value in values.values() if value is not None}
            if values.keys() != {*wanted}:
                yield f"{label} is stored on {', '.join(values)}, but belongs on {', '.join(wanted)}"
            elif len(readable) != 1:
                yield f"{label} has {len(readable)} different values"
            elif len(versions.decode(readable.pop())[1]) > 1:
                yield f"{label} has siblings"


def _lagging_replicas(replicas: Sequence[StrongBucket], term: Term, partition: int) -> Iterator[str]:
    voters = term.cursor.voters
    for replica in replicas:
        hard_state, label = replica.hard_state, f"{replica.me} in partition {partition}"
        if not isinstance(replica.roles[partition], Term | Following):
            yield f"{label} has no leader"
        elif hard_state.conditions[partition] != INTACT:
            yield f"{label} is {CONDITIONS[hard_state.conditions[partition]]}"
        elif len(voters) != 1 or (replica.me, hard_state.incarnation) not in voters[0]:
            yield f"{label} is not a voter, or the set of voters is still changing"
        elif hard_state.cursors[partition].position != term.cursor.position:
            yield f"{label} lags behind its leader"
