"""Prepares the rerun of a command whose handler could not finish.

A handler is synchronous, so it raises an exception when it needs something that it would have to wait for.
The transaction loop (``loop.py``) rolls the command back, and calls ``handle_interruption`` after the commit
of the other commands. That updates the job, usually by setting ``Job.wait`` to a coroutine function which the
executor awaits before it routes the command again.

- ``Misrouted``: this node cannot run the command now. It waits for one tick.
- ``Unloaded``: a collection's index is not in memory, and is built.
- ``ColdRead``: records are not in the page cache, and are prefetched.
- ``NeedsAnswer``: the handler needs the result of a coroutine, which is stored in ``Job.answers``.
- ``NeedsNode``: the command must be routed by another key, or to another node.
- ``NeedsTask``: the command must run in an asyncio task.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from sadik.commands.core.command import NeedsAnswer, NeedsNode, NeedsTask
from sadik.commands.core.error_replies import refusal
from sadik.commands.core.job import Job, Pipeline
from sadik.commands.core.services import Services
from sadik.commands.core.values import NOT_RUN
from sadik.env.clock import monotonic_ns
from sadik.errors import Misrouted, Unavailable
from sadik.features.collections.remote_copies import Unloaded
from sadik.features.transactions.calls import RETURNS_MAX, CallsOfClient
from sadik.kernels import digest
from sadik.node.coordinator.batches import TICK_MS
from sadik.storage.cold_reads import ColdRead

_LOAD_TARGETS: Final = 3
"""A forwarded command waits at most this many target latencies for the disk, as it delays its message."""
_FETCHED_KEYS_MAX: Final = 4096
TIMED_OUT: Final = "the command timed out while reading its data; nothing was done"


def handle_interruption(server: Services, pipeline: Pipeline, job: Job, cause: Exception) -> None:
    """Handle the exception that aborted a command, so that its next run can succeed."""
    if isinstance(cause, Misrouted):
        _retry(pipeline, job, cause, monotonic_ns(server.node.store.clock))
    elif isinstance(cause, Unloaded):
        job.wait = partial(_wait_for_disk, server, pipeline, partial(_load, server, job, cause))
    elif isinstance(cause, ColdRead):
        job.disk_waits += 1
        fetch = partial(_fetch_records, server, pipeline, job, cause)
        job.wait = partial(_wait_for_disk, server, pipeline, fetch)
    elif isinstance(cause, NeedsAnswer):
        if monotonic_ns(server.node.store.clock) >= pipeline.deadline_ns > 0:
            job.finish(refusal(Unavailable(TIMED_OUT)))
        else:
            job.wait = partial(_fetch, job, cause)
    elif isinstance(cause, NeedsNode):
        job.keys = job.keys or [cause.key]
        job.written, job.need = [cause.key], cause.need
    elif isinstance(cause, NeedsTask):
        job.is_awaited = True


def _retry(pipeline: Pipeline, job: Job, cause: Misrouted, now_ns: int) -> None:
    """Reroute a misrouted command after one tick, or fail it if that would pass its deadline."""
    pipeline.is_sent = False
    if now_ns + TICK_MS * 1_000_000 >= pipeline.deadline_ns > 0:
        job.finish(refusal(cause))
    else:
        job.wait = partial(asyncio.sleep, TICK_MS / 1000)


def may_return(pipeline: Pipeline) -> bool:
    """True if delayed forwarded commands may be returned to their sender, which sees clients time out."""
    return _has_sender_deadline(pipeline) and pipeline.returns < RETURNS_MAX


def _has_sender_deadline(pipeline: Pipeline) -> bool:
    return isinstance(pipeline.owner, CallsOfClient) and pipeline.owner.left_ms > 0


async def _wait_for_disk(
    server: Services, pipeline: Pipeline, read: Callable[[], Coroutine[Any, Any, None]]
) -> None:
    """Wait for a disk read. The deadline is then reset, unless it was set by a forwarding node."""
    if may_return(pipeline) and not pipeline.returns:
        task = server.executor.spawn(read())
        await asyncio.wait([task], timeout=_LOAD_TARGETS * server.node.load.target_ns / 1e9)
        if task.done():
            task.result()
        else:
            # If the read fails, the command hits the same error again when its sender resends it.
            task.add_done_callback(lambda ended: ended.cancelled() or ended.exception())
    else:
        await read()
    pipeline.has_waited = True
    if not _has_sender_deadline(pipeline):
        pipeline.deadline_ns = 0


async def _load(server: Services, job: Job, wanted: Unloaded) -> None:
    collection = await server.node.collection_reader.indexed(wanted.key, wanted.kind, wanted.cleared_at)
    job.loaded = {**(job.loaded or {}), wanted.key.digest: collection}


async def _fetch_records(server: Services, pipeline: Pipeline, job: Job, cold: ColdRead) -> None:
    """Fetch the cold records of a command. A first wait includes all keys of the command or its pipeline."""
    store, jobs = server.node.store, [job] if job.disk_waits == 1 else []
    if sum([other.disk_waits for other in pipeline.jobs]) == 1:
        jobs = [other for other in pipeline.jobs if other.reply is NOT_RUN]
    bucket, keys = store.bucket(pipeline.bucket), [key for other in jobs for key in other.keys]
    names = [digest.address_name(bucket.name, key) for key in keys[:_FETCHED_KEYS_MAX] if len(key) < 1 << 16]
    if len(names) > 1:
        digests = b"".join(cold.digests) + digest.key_digests(names, bucket.rule, bucket.hasher)
        cold = store.cold_reads.find_cold(digests) or cold
    await server.node.prefetcher.fetch(bucket, cold)


async def _fetch(job: Job, wanted: NeedsAnswer) -> None:
    job.answers = {**(job.answers or {}), wanted.request_key: await wanted.fetch()}
