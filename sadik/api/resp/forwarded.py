"""Commands that other nodes have sent, because this node coordinates their keys.

All groups that have come meanwhile run as one group here, and each message is answered as a whole. So a
command costs a share of a message, of a read and of a write, as a plain operation does.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from sadik.api.resp.admission import Admitted
from sadik.api.resp.job import RUN_BYTES, Job, Replies, ReplyBudget, Runner
from sadik.api.resp.replies import encode
from sadik.api.resp.session import Session
from sadik.api.resp.values import Reply, pack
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
        coordinator.run_calls = self._run_calls

    async def _run_command(
        self, bucket: bytes, protocol: int, arguments: list[bytes], quorums: Options | None = None
    ) -> bytes:
        """Run a command of an earlier version's node, and return its reply in RESP."""
        return encode(
            await self._run_alone(CallsOfClient(bucket, protocol, [], quorums), arguments), protocol
        )

    async def _run_calls(self, clients: list[CallsOfClient], is_grouped: bool) -> bytes:
        """Run the commands of a message, and return their packed replies."""
        if not is_grouped:
            return pack([await self._run_alone(one, words) for one in clients for words in one.commands])
        loop = asyncio.get_running_loop()
        replies = Replies(sum(len(client.commands) for client in clients))
        self._waiting.append((clients, replies))
        if self._timer is None:
            self._timer = loop.call_later(_WAIT_S, self._run) if self._open else loop.call_soon(self._run)
        return pack(await replies.all)

    async def _run_alone(self, client: CallsOfClient, words: list[bytes]) -> Reply:
        session = self._session_of(0, client)
        item = self._runner.admit(session, words)
        if not isinstance(item, Admitted):
            return item
        return await self._runner.run_alone(Job(session, item, self._clock.monotonic_ns(), forwarded=True))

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
                session = self._session_of(-len(jobs) - 1, client)
                for words in client.commands:
                    item = self._runner.admit(session, words)
                    if not isinstance(item, Admitted):
                        replies.put(place, item)
                    else:
                        self._open += 1
                        finish = partial(self._end, replies, place)
                        jobs.append(Job(session, item, now_ns, finish, budget, forwarded=True))
                    place += 1
        self._runner.start(jobs)

    def _end(self, replies: Replies, place: int, reply: Reply) -> None:
        replies.put(place, reply)
        self._open -= 1
        if not self._open and self._waiting:
            self._run()

    def _session_of(self, number: int, client: CallsOfClient) -> Session:
        session = Session.of_node(number, client.bucket, client.protocol, self._clock.wall_ms())
        session.quorums = client.options
        return session
