"""Finds the node that coordinates a write, and has the write run there (``forwarded.py``).

A write of one key travels in a group, with all commands of its turn for the same node. Any other write
travels alone, in parts if its keys have several coordinators.

A node may refuse commands for reasons of its own, such as a full disk. If it has done nothing, another
replica is tried.

The replies come back as values. Nodes of an earlier version take only single commands, and answer in RESP.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from sadik.api.resp.admission import Admitted
from sadik.api.resp.error_replies import (
    checked,
    failures_in,
    is_node_refusal,
    refusal,
    refusal_of_parts,
    reply_of,
)
from sadik.api.resp.job import Job, Runner, runs_of
from sadik.api.resp.replies import from_resp, is_reply
from sadik.api.resp.session import Session
from sadik.api.resp.values import NOT_RUN, Encoded, Failure, Reply, plain, unpack
from sadik.env.clock import Clock
from sadik.errors import ProtocolError, SadikError, Unavailable
from sadik.ids import NodeId
from sadik.node.coordinator.calls import CallsOfClient
from sadik.node.coordinator.coordinator import Coordinator

_MS: Final = 1_000_000

_STAY: Final = frozenset({"del", "hdel", "hmset", "hset", "srem", "unlink", "zrem"})
"""Commands that a batch leaves to any node that holds the key (``kernels.quorum.Table``).

If the batch could not do such a command, the command stays at that node, which knows the reason.
"""


class Forwarding:
    """Routes and sends the commands of one server.

    Args:
        timeout_ms: For commands without a time limit of their own.
        source: Gives the text of a script by its name, or None if this node does not know the script.
    """

    def __init__(
        self,
        coordinator: Coordinator,
        runner: Runner,
        clock: Clock,
        timeout_ms: int,
        source: Callable[[bytes], bytes | None],
    ) -> None:
        self._coordinator = coordinator
        self._runner = runner
        self._clock = clock
        self._timeout_ms = timeout_ms
        self._source = source
        coordinator.exists_at = self._exists_at

    # The choice of a node. None stands for this node.

    def is_here(self, job: Job) -> bool:
        """True if this node coordinates all keys that the command writes."""
        return all(self._route(job, key) is None for key in job.item.written)

    def may_travel(self, item: Admitted) -> bool:
        """True if the command may travel to its coordinator together with other commands."""
        return len(item.keys) == 1 and not item.is_barrier and self._coordinator.takes_calls

    def nodes_of(self, run: Sequence[Job]) -> dict[bytes, NodeId]:
        """The other nodes that get commands of one connection in groups, by key.

        All commands on a key go where its update goes, because none may overtake another.
        """
        travelling = (job for job in run if self.may_travel(job.item))
        return {job.item.keys[0]: node for job in travelling if (node := self._route(job, job.item.keys[0]))}

    def _route(self, job: Job, key: bytes) -> NodeId | None:
        """The node that runs a command on a key. An update goes to the node of all updates of the key.

        Commands such as SPOP choose from a whole collection. They meet at one node in every bucket, so no two
        of them choose the same element.
        """
        command, bucket = job.item.command, job.session.bucket
        if not job.item.writes:
            return None
        if job.forwarded:
            # Only the owner can write in an exact bucket, and the sender may not have known it.
            is_exact = self._coordinator.is_exact(bucket)
            return self._coordinator.exact_records.owner(bucket, key, is_passed=True) if is_exact else None
        if job.item.blind or command.name in _STAY:
            return self._coordinator.holder(bucket, key)
        return self._coordinator.route(bucket, key, single=command.handler is None)

    # Groups.

    def send(self, node: NodeId, jobs: Sequence[Job]) -> None:
        """Have a node run commands that may travel. The commands of each connection keep their order."""
        self._runner.spawn(self._send(node, runs_of(jobs)))

    async def _send(self, node: NodeId, runs: list[list[Job]]) -> None:
        clients: list[CallsOfClient] = []
        scripts: set[bytes] = set()
        for run in runs:
            session = run[0].session
            commands = [self._words_of(job.item, scripts) for job in run]
            clients.append(CallsOfClient(session.bucket, session.protocol, commands))
        try:
            replies = await self._replies(node, clients, self._timeout_ms, is_grouped=True)
        except Exception as failure:  # noqa: BLE001  A bug must not leave clients without an answer.
            replies = [reply_of("a group of commands", failure)] * sum(map(len, runs))
        given = iter(replies)
        for run in runs:
            answers = [next(given) for _ in run]
            done = answers.index(NOT_RUN) if NOT_RUN in answers else len(run)
            if self._is_passed_over(node, run, answers):
                done = 0
            for job, reply in zip(run[:done], answers, strict=False):
                job.charge(reply)
                self._runner.finish(job, reply)
            if done < len(run):
                self._runner.one_by_one(run[done:])

    async def _replies(
        self, node: NodeId, clients: list[CallsOfClient], timeout_ms: int, *, is_grouped: bool
    ) -> list[Reply]:
        payload = await self._coordinator.forward_calls(node, clients, timeout_ms, is_grouped=is_grouped)
        with suppress(ProtocolError):
            replies = unpack(payload)
            if len(replies) == sum(len(client.commands) for client in clients):
                return [checked(reply) for reply in replies]
        raise Unavailable(f"node {node} has not answered each command", maybe_applied=True)

    def _words_of(self, item: Admitted, scripts: set[bytes]) -> list[bytes]:
        """A command for another node. That node may lack a script, so each message has its text once.

        Args:
            scripts: The names of the scripts that the message has already. This adds to them.
        """
        words = item.arguments
        if item.command.name != "evalsha" or words[1] in scripts or not (source := self._source(words[1])):
            return words
        scripts.add(words[1])
        return [b"EVAL", source, *words[2:]]

    def _is_passed_over(self, node: NodeId, run: Sequence[Job], replies: Sequence[Reply]) -> bool:
        """Whether a node has refused all writes of a connection, and another replica can do them in time.

        If the node has done one write, no other write may be repeated, because the order would change.
        """
        if self._coordinator.is_exact(run[0].session.bucket):
            return False
        writes = [(job, reply) for job, reply in zip(run, replies, strict=True) if job.item.writes]
        if not all(is_node_refusal(reply) for _, reply in writes):
            return False
        patience_ns = (run[0].item.options.timeout_ms or self._timeout_ms) * _MS // 2
        if self._clock.monotonic_ns() - run[0].begun_ns > patience_ns:
            return False
        self._coordinator.note_refusal(node)
        return any(self._route(job, job.item.written[0]) != node for job, _ in writes)

    # Single commands.

    async def run(self, job: Job) -> Reply:
        """The reply of a write that this node may not run."""
        item = job.item
        parts: dict[NodeId | None, list[int]] = {}
        for number, key in enumerate(item.written):
            parts.setdefault(self._route(job, key), []).append(number)
        job = job._replace(part=True, budget=None, earlier=())
        if len(parts) == 1:
            (node,) = parts
            return await self._run_at(node, job)
        combine = item.command.combine
        assert combine is not None, f"{item.command.name} has several keys and cannot be split"
        replies = await asyncio.gather(
            *(self._run_at(node, job._replace(item=item.with_keys(keys))) for node, keys in parts.items())
        )
        failed = failures_in(replies)
        if failed:
            return refusal_of_parts(failed, whole=len(failed) == len(replies))
        return combine(replies)

    async def _run_at(self, node: NodeId | None, job: Job) -> Reply:
        """The reply of a node, or of another replica if the node refuses."""
        if node is not None:
            timeout_ms = job.item.options.timeout_ms or self._timeout_ms
            try:
                reply = await self.ask(node, job.session, self._words_of(job.item, set()), timeout_ms)
            except SadikError as failure:
                reply = refusal(failure)
            if not self._is_passed_over(node, [job], [reply]):
                return reply
        return await self._runner.run_alone(job)

    async def ask(self, node: NodeId, session: Session, words: list[bytes], timeout_ms: int) -> Reply:
        """Have a node run one command by itself, and return the reply.

        Raises:
            Unavailable: The error says whether the command may have been applied.
        """
        bucket, protocol, quorums = session.bucket, session.protocol, session.quorums
        if self._coordinator.takes_calls:
            client = CallsOfClient(bucket, protocol, [words], quorums)
            return (await self._replies(node, [client], timeout_ms, is_grouped=False))[0]
        data = await self._coordinator.forward_command(node, bucket, protocol, words, timeout_ms, quorums)
        return from_resp(data) if is_reply(data) else checked(Encoded(data))

    async def _exists_at(self, node: NodeId, bucket: bytes, key: bytes, timeout_ms: int) -> bool:
        """``Calls.exists_at``."""
        session = Session.of_node(0, bucket, 3, self._clock.wall_ms())
        reply = await self.ask(node, session, [b"EXISTS", key], timeout_ms)
        if isinstance(reply, Failure):
            raise Unavailable(f"node {node} does not say what is in a collection: {reply.value}")
        return bool(plain(reply))
