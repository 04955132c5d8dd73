"""Chooses the node for each command, and splits a pipeline into stages.

A *stage* is a group of a pipeline's commands that may be in flight together; ``Executor`` asks for one at a
time. Commands on different keys may run on different nodes in parallel. If a stage contains an update of a
key, all its commands on that key go to the same node, so that none can overtake another. A command that
cannot follow this rule waits for the next stage. Strongly consistent buckets also keep the order of commands
on different keys (``ordering.py``).

A command's ``need`` says which nodes may run it. The values are ordered from the weakest requirement to the
strongest (``features/transactions/interface.py``), and the code compares them.

This module is compiled (``router.pxd``).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import Final

from sadik.commands.core.job import Job, Pipeline
from sadik.commands.core.services import Services
from sadik.commands.core.values import NOT_RUN
from sadik.commands.execution.commit_order import may_publish
from sadik.commands.execution.ordering import PipelineStages
from sadik.commands.execution.paused import is_held_back, wait_for_pause_end
from sadik.commands.handlers.cross_partition import needs_isolation, switch
from sadik.errors import Misrouted, SadikError
from sadik.features.transactions import interface
from sadik.features.transactions.interface import Replication
from sadik.ids import NodeId
from sadik.node.buckets.bucket import Bucket
from sadik.node.coordinator.batches import TICK_MS
from sadik.node.coordinator.routing import Routes
from sadik.node.quorums.options import DEFAULT

_STAGE_KEYS_MAX: Final = 2048
"""A run ends at about this many keys, so routing and sending further commands would be wasted work."""
# The compiled module holds these copies in C variables, which need no lookup.
_REPLICA: Final = interface.REPLICA
_COORDINATOR: Final = interface.COORDINATOR


class KeyRoutes:
    """The node that each key of one stage is routed to.

    Attributes:
        bound: The keys that are pinned to a node, because a command needs exactly that node.
        loose: The keys that any replica may serve, with the node chosen so far.
        foreign: The pinned keys whose node may not be one of their replicas.
    """

    def __init__(self) -> None:
        self.bound: dict[bytes, NodeId | None] = {}
        self.loose: dict[bytes, NodeId | None] = {}
        self.foreign: set[bytes] = set()


class Router:
    """Routes the pipelines of one turn, during which no bucket changes."""

    def __init__(self, server: Services) -> None:
        self._server = server
        self._services = server.node
        self._name: bytes | None = None
        self._is_local = self._is_paused = self._is_undecided = False

    def next_stage(self, pipeline: Pipeline) -> dict[NodeId | None, list[Job]]:
        """The next stage of a pipeline, by node (None for this node). All jobs have the same options.

        The result is empty if the first command turns out to need a task, or must wait.

        Raises:
            SadikError: The first command cannot run.
        """
        if pipeline.bucket != self._name:
            self._open(pipeline.bucket)
        is_local, key_count = self._is_local, 0
        taken: list[Job] = []
        routes = None if is_local or len(pipeline.jobs) - pipeline.at == 1 else KeyRoutes()
        stages = publisher = None
        if routes is not None and self._replication.is_linearizable:
            # The parts of one command have no order.
            is_ordered = pipeline.is_ordered or not pipeline.is_part
            stages = PipelineStages(self._replication, self._bucket) if is_ordered else None
        for at in range(pipeline.at, len(pipeline.jobs)):
            job = pipeline.jobs[at]
            if job.reply is not NOT_RUN:
                if pipeline.is_held:
                    break
                continue
            if job.is_awaited or job.wait is not None:
                break
            if (wait := self._wait_of(pipeline, job)) is not None:
                if not taken:
                    job.wait = wait
                break
            try:
                if job.options is not DEFAULT:
                    self._services.routing.check_options(pipeline.bucket, job.options)
                job.node = None if is_local else self._node_of(pipeline, job)
            except SadikError as failure:
                if taken:
                    break
                if not isinstance(failure, Misrouted):
                    raise
                routes_now = self._services.batches.routes
                job.wait = partial(_wait_for_coordinator, self._server, pipeline, job, routes_now, failure)
                break
            if job.is_awaited or (taken and not _may_share_stage(taken[0], job, is_local)):
                break
            if stages is not None and not stages.accepts(job):
                break
            if routes is not None and not _bind(pipeline, taken, job, routes):
                break
            is_step = routes is not None and (job.inner is not None or job.command.is_script)
            if is_step and self._server.pubsub.has_listeners and may_publish(self._server, job):
                # The messages of a connection keep their order.
                if publisher is not None and publisher.node != job.node:
                    break
                publisher = job
            taken.append(job)
            key_count += len(job.keys)
            if key_count > _STAGE_KEYS_MAX:
                break
        if not taken:
            return {}
        if len(taken) < 2 or routes is None or not (routes.bound or routes.loose):
            job = taken[0]
            return {job.node: taken}
        stage: dict[NodeId | None, list[Job]] = {}
        for job in taken:
            if job.keys and not pipeline.is_ordered:
                key = job.written[0]
                job.node = routes.bound[key] if key in routes.bound else routes.loose.get(key, job.node)
            if job.node in stage:
                stage[job.node].append(job)
            else:
                stage[job.node] = [job]
        return stage

    def _open(self, name: bytes) -> None:
        self._bucket: Bucket = self._services.store.bucket(name)
        self._replication: Replication = self._services.replication_of(name)
        self._name, self._is_local = name, self._replication.is_local(self._bucket)
        self._route, self._is_paused = self._replication.route, self._bucket.is_paused
        self._is_undecided = self._bucket.is_undecided

    def _wait_of(self, pipeline: Pipeline, job: Job) -> Callable[[], Awaitable[None]] | None:
        """The coroutine function to await before a command can be routed, or None."""
        if self._is_paused and is_held_back(self._bucket, pipeline, job):
            return partial(wait_for_pause_end, self._server, pipeline, job)
        may_cross = self._is_undecided and len(job.keys) > 1 and job.writes and needs_isolation(job)
        if may_cross and self._services.one_coordinator.is_needed(self._bucket, job.keys):
            return partial(switch, self._server, pipeline)
        return None

    def _node_of(self, pipeline: Pipeline, job: Job) -> NodeId | None:
        """Route one command. If its keys need several nodes, mark it to run in a task instead."""
        if not job.keys:
            # A script without declared keys is routed when it first writes a key.
            return None
        replication, bucket = self._replication, self._bucket
        command, key = job.command, job.written[0]
        is_transaction = job.inner is not None
        is_fast = job.options is not DEFAULT and job.options.r == 1
        if is_fast and replication.is_linearizable and (job.watched or pipeline.session.watched):
            # EXEC would find a key unchanged since WATCH, although the client has read an older value.
            job.options = replace(job.options, r=None)
        together = job.keys if is_transaction and replication.is_linearizable else job.written
        # The keys of an update may have moved to different coordinators since the sender chose this node.
        is_chosen = pipeline.is_sent and job.need < _COORDINATOR
        is_whole = len(together) < 2 or (
            command.has_independent_keys and replication.is_one_subcommand_group(bucket)
        )
        if not is_whole and (replication.is_linearizable or not is_chosen):
            group_of = (
                replication.subcommand_group if command.has_independent_keys else replication.update_group
            )
            group = group_of(bucket, key)
            for other in together:
                if other != key and group_of(bucket, other) != group:
                    job.is_awaited = True
                    return None
        if job.writes:
            reads_others = len(job.keys) > len(job.written) and not (is_transaction or command.is_script)
            if (command.first_key and command.count_at) or command.destination is not None:
                job.options = replication.options_of_write(bucket, key, None, job.options)
            elif reads_others or job.options is not DEFAULT:
                job.options = replication.options_of_write(
                    bucket, key, job.keys if reads_others else (), job.options
                )
        need = job.need
        if (
            need == _REPLICA
            and len(together) > 1
            and not (is_chosen or replication.is_one_commit_group(bucket))
        ):
            # Only their common coordinator is sure to hold all of the keys.
            need = _COORDINATOR
        node = self._route(bucket, key, need, job.options, pipeline.is_sent)
        if pipeline.refusers and need == _REPLICA and not replication.is_linearizable:
            node = self._services.routing.replica_for(bucket.name, key, pipeline.refusers)
        return node


async def _wait_for_coordinator(
    server: Services, pipeline: Pipeline, job: Job, routes: Routes, cause: Misrouted
) -> None:
    """Wait for a routing change, at most one tick. Raises ``cause`` at the command's deadline."""
    services = server.node
    pipeline.deadline_ns = pipeline.deadline_ns or services.batches.deadline_ns(job.options)
    until_ns = services.batches.now_ns() + TICK_MS * 1_000_000
    if until_ns >= pipeline.deadline_ns:
        raise cause
    if services.buckets.is_strong(pipeline.bucket):
        # The command may now be forwarded again, through any replica that knows the leader.
        pipeline.is_sent = False
    await services.takeover.next_routes(routes, until_ns)


def _may_share_stage(first: Job, job: Job, is_local: bool) -> bool:
    """Whether ``job`` may join the stage that begins with ``first``."""
    if job.options is not first.options and job.options != first.options:
        return False
    # A script may use undeclared keys, so it shares a stage with other commands only if all run on this node.
    if is_local or not (first.command.is_script or job.command.is_script):
        return True
    return first.command.is_script and job.command.is_script and bool(first.keys) and bool(job.keys)


def _bind(pipeline: Pipeline, taken: list[Job], job: Job, routes: KeyRoutes) -> bool:
    """Record the node of a command's keys. False if an earlier command has pinned one to another node."""
    if not job.keys:
        return True
    key, bound, loose, foreign = job.written[0], routes.bound, routes.loose, routes.foreign
    is_bound = job.need > _REPLICA or len(job.keys) > 1 or key != job.keys[0]
    if not is_bound and job.need == _REPLICA and key in foreign and bound[key] != job.node:
        return False
    if pipeline.is_ordered:
        if not is_bound and key in bound:
            job.node = bound[key]
        if taken and job.node != taken[0].node:
            return False
    if not is_bound:
        if job.need == _REPLICA or job.node is not None:
            loose[key] = job.node
        return True
    if bound.get(key, job.node) != job.node:
        return False
    for other in job.keys:
        if bound.get(other, job.node) != job.node:
            return False
    if job.need < _REPLICA or job.keys != job.written:
        others = set(job.keys).difference(job.written if job.need >= _REPLICA else ())
        for other in others:
            if loose.get(other, job.node) != job.node and other not in bound:
                return False
        foreign.update(others)
    bound[key] = job.node
    for other in job.keys:
        bound[other] = job.node
    return True
