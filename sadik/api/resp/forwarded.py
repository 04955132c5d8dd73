"""Commands that other nodes have sent, because this node coordinates their keys.

All groups that have come meanwhile run as one group here, and each message is answered as a whole. So a
command costs a share of a message, of a read and of a write, as a plain operation does.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from sadik.api.resp.job import RUN_BYTES, Job, Replies, ReplyBudget, Runner
from sadik.api.resp.session import Session
from sadik.env.clock import Clock
from sadik.node.coordinator.calls import CallsOfClient
from sadik.node.coordinator.coordinator import Coordinator
from sadik.node.options import Options

_WAIT_S: Final = 0.005
"""Messages wait so long at most for the group before them, which may be waiting for a slow node."""


class Forwarded:
    """Runs the commands of other nodes. They are not forwarded again, so two nodes cannot play ping-pong."""

    def __init__(self, coordinator: Coordinator, runner: Runner, clock: Clock) -> None:
        self._runner = runner
        self._clock = clock
        self._waiting: list[tuple[list[CallsOfClient], Replies]] = []
        self._timer: asyncio.Handle | None = None
        # The number of commands of groups that are under way.
        self._open = 0
        coordinator.run_command = self._run_command
        coordinator.run_calls = self._take

    async def _run_command(
        self, bucket: bytes, protocol: int, arguments: list[bytes], quorums: Options | None = None
    ) -> bytes:
        """Run a command that has come alone, and return its reply."""
        session = self._session_of(0, bucket, protocol)
        session.quorums = quorums
        item = self._runner.admit(session, arguments)
        if isinstance(item, bytes):
            return item
        return await self._runner.run_alone(Job(session, item, self._clock.monotonic_ns(), forwarded=True))

    def _take(self, clients: list[CallsOfClient]) -> asyncio.Future[list[bytes]]:
        """Add a group to those that wait, and return its replies."""
        loop = asyncio.get_running_loop()
        replies = Replies(sum(len(client.commands) for client in clients))
        self._waiting.append((clients, replies))
        if self._timer is None:
            self._timer = loop.call_later(_WAIT_S, self._run) if self._open else loop.call_soon(self._run)
        return replies.all

    def _run(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        waiting, self._waiting = self._waiting, []
        jobs: list[Job] = []
        now_ns = self._clock.monotonic_ns()
        for clients, replies in waiting:
            # The replies must fit into one message. The sender repeats the commands that have not run.
            budget, place = ReplyBudget(RUN_BYTES, is_run=True), 0
            for client in clients:
                session = self._session_of(-len(jobs) - 1, client.bucket, client.protocol)
                for words in client.commands:
                    item = self._runner.admit(session, words)
                    if isinstance(item, bytes):
                        replies.put(place, item)
                    else:
                        self._open += 1
                        finish = partial(self._end, replies, place)
                        jobs.append(Job(session, item, now_ns, finish, budget, forwarded=True))
                    place += 1
        self._runner.start(jobs)

    def _end(self, replies: Replies, place: int, reply: bytes) -> None:
        replies.put(place, reply)
        self._open -= 1
        if not self._open and self._waiting:
            self._run()

    def _session_of(self, number: int, bucket: bytes, protocol: int) -> Session:
        """The session of another node's client. Commands with the same ``number`` keep their order."""
        return Session(
            id=number,
            address="a node",
            local_address="a node",
            created_ms=self._clock.wall_ms(),
            authenticated=True,
            protocol=protocol,
            bucket=bucket,
            from_node=True,
        )
