"""Submits gets and puts with causal contexts to the coordinator as fast-path batches.

The RESP parser batches the simple forms itself. ``Executor.flush`` passes in the rest: requests with options,
and requests from HTTP. If the batch cannot complete an operation, the command's handler runs instead, as
elsewhere on the fast path.

This module is compiled (``context_batches.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from sadik.commands.core.error_replies import refusal
from sadik.commands.core.job import Job, Pipeline, Run
from sadik.commands.core.services import Services
from sadik.commands.core.values import NOT_RUN
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import digest
from sadik.node.coordinator.context_operations import has_value
from sadik.node.quorums.options import DEFAULT, RequestOptions

_BATCH_BYTES: Final = 1 << 20


class ContextBatches:
    """Groups the gets and puts of one turn into batches, by bucket and request options.

    ``resume`` is called with each pipeline when its stage (``executor.py``) has finished.
    """

    def __init__(self, server: Services, resume: Callable[[Pipeline], None]) -> None:
        self._server, self._resume = server, resume
        self._runs: dict[tuple[bytes, RequestOptions | None], list[Run]] = {}

    def add(self, pipeline: Pipeline, stage: dict[NodeId | None, list[Job]]) -> bool:
        """Accept a stage if all its commands are gets and puts that need no handler. Otherwise False."""
        node, jobs = self._server.node, [job for part in stage.values() for job in part]
        session = pipeline.session
        needs_handlers = (
            pipeline.is_ordered
            or session.from_node
            or session.tracker is not None
            or node.events.has_command_events
        )
        if (
            needs_handlers
            or node.buckets.is_strong(pipeline.bucket)
            or None in [job.operation for job in jobs]
        ):
            for job in jobs:
                job.operation = None
            return False
        pipeline.open += 1
        options = None if jobs[0].options is DEFAULT or jobs[0].options == DEFAULT else jobs[0].options
        self._runs.setdefault((pipeline.bucket, options), []).append((pipeline, jobs))
        return True

    def submit(self) -> None:
        for (bucket, options), runs in self._runs.items():
            while runs:
                del runs[: self._submit_some(bucket, options, runs)]

    def _submit_some(self, bucket: bytes, options: RequestOptions | None, runs: list[Run]) -> int:
        """Submit one batch of about ``_BATCH_BYTES`` at most. Returns how many of ``runs`` it contains."""
        batches, batch = self._server.node.batches, columns.Batch()
        stops: list[int] = []
        deadline_ns, ttl_ms = 0, (options or DEFAULT).ttl_ms or -1
        while len(stops) < len(runs) and batch.used < _BATCH_BYTES:
            pipeline, jobs = runs[len(stops)]
            pipeline.deadline_ns = pipeline.deadline_ns or batches.deadline_ns(options)
            deadline_ns = max(deadline_ns, pipeline.deadline_ns)
            for job in jobs:
                assert job.operation is not None
                kind, payload, _ = job.operation
                batch.append(
                    kind, digest.address_name(bucket, job.keys[0]), payload, ttl_ms if payload else -1
                )
            stops.append(batch.count)
        batches.submit(batch, stops, partial(self._answer, runs[: len(stops)], stops), options, deadline_ns)
        return len(stops)

    def _answer(
        self, runs: list[Run], stops: list[int], batch: columns.Batch, numbers: Sequence[int]
    ) -> None:
        for number in numbers:
            pipeline, jobs = runs[number]
            for index, job in enumerate(jobs, stops[number] - len(jobs)):
                assert job.operation is not None
                (_, _, reply_of), job.operation = job.operation, None
                if batch.status[index] == columns.FAILED:
                    job.finish(refusal(batch.errors[index]))
                elif batch.status[index] == columns.OK:
                    answer = batch.value(index)
                    job.reply = reply_of(answer)
                    pipeline.budget.left -= len(answer)
                    pipeline.deadline_ns = 0
                    if not job.writes and job.reply is not NOT_RUN:
                        is_hit = has_value(answer)
                        self._server.instruments.count_lookups(batch.spans[0].bucket, is_hit, not is_hit)
            self._resume(pipeline)
