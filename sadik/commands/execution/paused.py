"""Holds back commands while the writes to their bucket are paused (``node/keyspace/pauses.py``).

The router checks each command here. A write waits for the end of the pause. A read waits only while a bucket
conversion switches over to the converted copy.
"""

from __future__ import annotations

import asyncio

from sadik.commands.core.job import Job, Pipeline
from sadik.commands.core.services import Services
from sadik.errors import Misrouted
from sadik.node.buckets.registry import Bucket
from sadik.node.keyspace.pauses import TIMEOUT_MS, being_converted


def is_held_back(bucket: Bucket, pipeline: Pipeline, job: Job) -> bool:
    """Return True if a command must not run on a bucket now."""
    if not bucket.is_paused:
        return False
    has_keys = bool(job.keys) or job.writes or job.command.is_script
    if pipeline.session.from_node:
        return bucket.is_sealed and has_keys
    if bucket.stops_reads:
        return has_keys
    return job.writes and (bucket.stops_writes or not pipeline.is_part)


async def wait_for_pause_end(server: Services, pipeline: Pipeline, job: Job) -> None:
    """Return when a command may run. Raises ``Unavailable`` if the pause lasts too long."""
    services, name = server.node, pipeline.bucket
    bucket = services.buckets.get(name)
    if pipeline.session.from_node:
        # The bucket will have other coordinators, so the client's node must choose again.
        raise Misrouted(str(being_converted(name)))
    pipeline.deadline_ns = 0
    try:
        async with asyncio.timeout((job.options.timeout_ms or TIMEOUT_MS) / 1000):
            while is_held_back(bucket, pipeline, job):
                await services.pauses.next_change(name)
    except TimeoutError:
        raise being_converted(name) from None
