"""A whole node whose batch and commit completions are delayed until the test releases them.

The node does its work at once. Only the completion callbacks wait, so the node behaves as if its replicas
were slow and responded out of order.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Any

from sadik.config import NodeConfig, StorageConfig
from sadik.kernels import batch as columns
from tests.api.resp_node import World, configuration, running
from tests.node.cluster import replace_steps

Done = Callable[[columns.Batch, Sequence[int]], None]


class HeldWorld(World):
    """A node and its clients.

    Attributes:
        holds: Whether completions wait for ``release``.
        by_run: Whether each run of a batch completes separately.
        held: The waiting completions, oldest first.
        submitted: The number of operations in each batch.
        commits: The number of transactions that were committed, with or without changes.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world.node, world.server, world.address, world.clock, world.worker)
        self.holds = self.by_run = False
        self.held: list[Callable[[], None]] = []
        self.submitted: list[int] = []
        self.commits = 0
        replication = self.node.replication_of(b"0")
        self.server.batcher._submit = partial(self._submit, self.server.batcher._submit)
        replace_steps(self.node, commit=partial(self._commit, replication.commit))

    def release(self, number: int = 0) -> None:
        """Deliver one held completion."""
        self.held.pop(number)()

    def release_all(self) -> None:
        while self.held:
            self.release()

    def _submit(self, submit: Any, batch: columns.Batch, stops: list[int], done: Done, *options: Any) -> Any:
        def answer(batch: columns.Batch, runs: Sequence[int]) -> None:
            for part in [[run] for run in runs] if self.by_run else [runs]:
                self._hand_over(done, batch, part)

        self.submitted.append(batch.count)
        return submit(batch, stops, answer, *options)

    def _commit(
        self, commit: Any, transaction: Any, options: Any, deadline_ns: int, done: Any, *more: Any
    ) -> Any:
        self.commits += 1
        return commit(transaction, options, deadline_ns, partial(self._hand_over, done), *more)

    def _hand_over(self, done: Callable[..., None], *outcome: Any) -> None:
        if self.holds:
            self.held.append(partial(done, *outcome))
        else:
            done(*outcome)


@asynccontextmanager
async def running_held(config: NodeConfig | None = None, *, seed: int = 1) -> AsyncIterator[HeldWorld]:
    """A node with in-memory storage. Completions that are still held are released on exit."""
    config = replace(config or configuration(), storage=StorageConfig(engine="memory"))
    async with running(config, seed=seed) as plain:
        world = HeldWorld(plain)
        try:
            yield world
        finally:
            world.holds = False
            world.release_all()
