"""Admission control for pipelines: selects the ``RequestQueue`` that each must pass (``request_queue.py``).

``Executor`` calls it before a pipeline's first stage. A queue's *window* is the set of requests that it has
admitted and that are still in flight. Each bucket has two queues per coordinator: one for scripts and
transactions, and one for other commands. A hot key therefore delays few unrelated requests.

This module is compiled (``admission_control.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sadik.commands.core.job import Job, Pipeline
from sadik.commands.core.services import Services
from sadik.commands.core.values import NOT_RUN, Failure
from sadik.commands.execution.request_queue import RequestQueue
from sadik.config import NodeConfig
from sadik.ids import NodeId

_WINDOW_CONGESTED: Final = 24
_WINDOW_SCRIPTS: Final = 256
_WINDOW_COMMANDS: Final = 4096
"""The windows, in pipelines: under congestion, and otherwise for scripts and for other commands."""
_QUEUES_MAX: Final = 1024


class AdmissionControl:
    """The request queues of one executor. ``submit`` is called when a pipeline leaves its queue."""

    def __init__(self, server: Services, config: NodeConfig, submit: Callable[[Pipeline], None]) -> None:
        self._server, self._config, self._submit = server, config, submit
        self._queues: dict[object, RequestQueue] = {}

    def passes(self, pipeline: Pipeline, job: Job) -> bool:
        """Admit a pipeline to the window of its next command, or queue it and return False."""
        session = pipeline.session
        # Forwarded commands and the commands of a non-atomic EXEC belong to admitted requests.
        if pipeline.is_admitted or session.from_node or (pipeline.is_ordered and session.id):
            return True
        kind = pipeline.bucket, job.node, job.command.is_script or job.inner is not None
        queue = self._queues.get(kind)
        if queue is None:
            queue = self._queues[kind] = self._new_queue(job.node, kind[2])
        if queue.is_open():
            _enter(queue, pipeline)
            return True
        # The timeout starts at the admission.
        pipeline.deadline_ns, pipeline.has_queued = 0, True
        queue.add(pipeline)
        return False

    def leave(self, pipeline: Pipeline) -> None:
        """Remove a pipeline from its window, because it has finished or is waiting for something else."""
        queue, pipeline.queue = pipeline.queue, None
        if queue is not None:
            if pipeline.has_queued and self.has_left(pipeline, pipeline.begun_ns):
                queue.note_abandoned(self.work_of(pipeline))
            queue.leave(pipeline)

    def stop(self) -> None:
        for queue in self._queues.values():
            queue.waiting.clear()

    def _new_queue(self, node: NodeId | None, is_for_scripts: bool) -> RequestQueue:
        if len(self._queues) >= _QUEUES_MAX:
            self._queues = {kind: queue for kind, queue in self._queues.items() if queue.waiting}
        window = _WINDOW_SCRIPTS if is_for_scripts else _WINDOW_COMMANDS
        return RequestQueue(self, self._server.node.load, self._config, node, _WINDOW_CONGESTED, window)

    # ``QueueOwner``.

    def admit_from(self, queue: RequestQueue) -> None:
        while (pipeline := queue.take()) is not None:
            _enter(queue, pipeline)
            self._submit(pipeline)

    def has_left(self, pipeline: Pipeline, since_ns: int) -> bool:
        session = pipeline.session
        return session.has_ended and self._server.drop_if_timed_out(session, pipeline.begun_ns, True)

    def work_of(self, pipeline: Pipeline) -> int:
        return len(pipeline.jobs)

    def refuse(self, pipeline: Pipeline, reply: Failure) -> None:
        """Refuse the remaining commands. Those that set the state of an open connection run instead."""
        pipeline.is_admitted = True
        for job in pipeline.jobs:
            if job.reply is NOT_RUN and (pipeline.session.is_lost or not _sets_state(job)):
                job.finish(reply)
        self._submit(pipeline)


def _sets_state(job: Job) -> bool:
    """True for WATCH, and for an EXEC with a command such as SELECT. No other such command ever queues."""
    for inner in job.inner or ():
        if inner.command is not None and inner.command.runs_alone and not inner.keys:
            return True
    return job.command.is_watch_command


def _enter(queue: RequestQueue, pipeline: Pipeline) -> None:
    pipeline.queue, pipeline.is_admitted = queue, True
    queue.enter(pipeline, 1, _written_bytes(pipeline.jobs))


def _written_bytes(jobs: list[Job]) -> int:
    size = 0
    for job in jobs:
        if job.inner is not None:
            size += _written_bytes(job.inner)
        elif job.writes:
            for word in job.arguments:
                size += len(word)
    return size
