"""Runs many commands that have no client connection, as in an import. Fast-path commands share batches."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from sadik.api.resp.batching.slow_path import UnfinishedRun
from sadik.commands.core.values import Failure, Reply
from sadik.env.awaiting import result_of
from sadik.kernels import batch as columns
from sadik.kernels import resp
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.quorums.options import ANY_ORDER

if TYPE_CHECKING:
    from sadik.commands.core.services import Services
    from sadik.commands.core.session import Session


async def find_refused(
    server: Services, session: Session, commands: Sequence[list[bytes]]
) -> tuple[int, Failure] | None:
    """Run single-key writes, in order for each key. Returns the index and the reply of the first failure.

    Later commands may have been applied, too.
    """
    if server.node.events.has_fast_write_events:
        numbered = enumerate(await server.executor.execute(session, commands))
        return next(((number, reply) for number, reply in numbered if isinstance(reply, Failure)), None)
    limits = server.limits
    prefix = bytes((len(session.bucket),)) + session.bucket
    batches = [(columns.Batch(limits.batch_operations_max, limits.batch_bytes_max), list[int]())]
    (batch, numbers), operations_max = batches[0], limits.batch_operations_max
    # The other commands follow as one pipeline, and so do all later commands on their keys.
    others: list[int] = []
    slow_path_keys: set[bytes] = set()
    for number, words in enumerate(commands):
        if numbers and batch.count + 2 * len(words) > operations_max:
            batch, numbers = columns.Batch(operations_max, limits.batch_bytes_max), []
            batches.append((batch, numbers))
        if (not slow_path_keys or slow_path_keys.isdisjoint(words[1:2])) and resp.add_command(
            batch, prefix, words
        ):
            numbers.append(number)
        else:
            others.append(number)
            slow_path_keys.update(words[1:2])
    replies: list[tuple[int, Reply]] = []
    for batch, numbers in batches:
        if numbers:
            replies += zip(numbers, await _run(server, session, batch), strict=False)
    if others:
        pipeline = [commands[number] for number in others]
        replies += zip(others, await server.executor.execute(session, pipeline), strict=True)
    return min(((number, reply) for number, reply in replies if isinstance(reply, Failure)), default=None)


async def _run(server: Services, session: Session, batch: columns.Batch) -> list[Reply]:
    """Run a batch, and return the replies to its commands; an empty list if all have succeeded."""
    await answered(server.node.batches, batch)
    if max(batch.status) <= columns.NOTHING:
        return []
    now_ms = server.node.clock.wall_ms()
    unfinished = UnfinishedRun(batch, 0, batch.count, resp3=True, now_ms=now_ms)
    replies = await server.executor.execute(session, unfinished.parts + unfinished.rest)
    cut = len(unfinished.parts)
    return [*(reply for _, reply in unfinished.answers(replies[:cut])), *replies[cut:]]


async def answered(batches: BatchCoordinator, batch: columns.Batch) -> None:
    """Run a batch whose operations are answered together."""

    def submit(done: Callable[[None], None]) -> None:
        batches.submit(batch, [batch.count], lambda batch, runs: done(None), ANY_ORDER)

    await result_of(submit)
