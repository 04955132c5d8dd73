"""One command under way, from its admission to its reply."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Protocol

from sadik.api.resp.admission import Admitted, Answered
from sadik.api.resp.commands.call import Call, Command
from sadik.api.resp.error_replies import doubted
from sadik.api.resp.session import Session
from sadik.api.resp.values import Failure, Reply, size_of
from sadik.errors import LimitReached
from sadik.ids import NodeId
from sadik.node.records import Record

GROUP_MAX: Final = 512
"""The most commands in a group. They take some ten milliseconds, in which no other client is served."""

RUN_BYTES: Final = 1 << 20
"""The most bytes of replies in a run. Further commands run once the client has taken the replies."""

Item = tuple[Session, Admitted | Answered]
"""A command to run, or its reply where it was queued or refused."""


@dataclass(slots=True)
class ReplyBudget:
    """Bytes left for the replies of one EXEC, the parts of one MGET, or a run.

    They are put together in memory, and a thousand GETs of one big value are a short request.

    Attributes:
        is_run: Commands beyond it are ``NOT_RUN``, rather than refused.
    """

    bytes_left: int
    is_run: bool = False

    def check(self) -> None:
        """Raise ``LimitReached`` where nothing is left."""
        if self.bytes_left <= 0:
            raise LimitReached("not run: what this request answers exceeds the output limit")


def _ignore(reply: Reply) -> None: ...


class Job(NamedTuple):
    """One command under way.

    Attributes:
        begun_ns: Monotonic time from which it is measured.
        finish: Called once, with the reply.
        budget: For its reply; None: without a limit.
        forwarded: Another node has sent it, so it runs here whichever node coordinates its keys.
        part: It is a part of a command that the metrics count as a whole.
        direct: Its reply goes to the client as it is, so parts of it may go before the end.
        may_wait: It may wait for an element.
        is_repeated: Its group has failed, so it joins no other commands.
        earlier: The replies of its parts that are done (``Partial``).
    """

    session: Session
    item: Admitted
    begun_ns: int = 0
    finish: Callable[[Reply], None] = _ignore
    budget: ReplyBudget | None = None
    forwarded: bool = False
    part: bool = False
    direct: bool = False
    may_wait: bool = False
    is_repeated: bool = False
    earlier: Sequence[Reply] = ()

    @property
    def is_held_back(self) -> bool:
        """The earlier replies of its run are too long, so the command ends with ``NOT_RUN``."""
        return (
            self.budget is not None
            and self.budget.is_run
            and self.budget.bytes_left <= 0
            and not self.earlier
        )

    def charge(self, reply: Reply) -> None:
        """Take a reply from the budget."""
        if self.budget is not None:
            self.budget.bytes_left -= size_of(reply)


def joined(command: Command, earlier: Sequence[Reply], last: Reply) -> Reply:
    """The reply of a command whose handler has run in parts."""
    if not earlier:
        return last
    assert command.combine is not None, f"{command.name} has run in parts"
    reply = command.combine([*earlier, last])
    return doubted(reply, "a part of it") if isinstance(reply, Failure) else reply


def runs_of(jobs: Iterable[Job]) -> list[list[Job]]:
    """The commands of each connection, in their order."""
    runs: dict[int, list[Job]] = {}
    for job in jobs:
        runs.setdefault(job.session.id, []).append(job)
    return list(runs.values())


class Replies:
    """Collects a number of replies that come in any order.

    Attributes:
        all: Gets the replies once the last one has come.
    """

    def __init__(self, count: int) -> None:
        self.all: asyncio.Future[list[Reply]] = asyncio.get_running_loop().create_future()
        self._replies: list[Reply] = [None] * count
        self._left = count

    def put(self, place: int, reply: Reply) -> None:
        self._replies[place] = reply
        self._left -= 1
        # The server's stop may have cancelled the waiting task.
        if not self._left and not self.all.done():
            self.all.set_result(self._replies)


class Runner(Protocol):
    """The methods of ``Execution`` that its parts call."""

    def admit(self, session: Session, arguments: list[bytes]) -> Admitted | Answered: ...

    def start(self, jobs: Sequence[Job]) -> None: ...

    def one_by_one(self, jobs: Sequence[Job]) -> None: ...

    async def run_alone(self, job: Job) -> Reply: ...

    async def run_in_order(
        self,
        session: Session,
        commands: Sequence[list[bytes]],
        reply_bytes_max: int | None = None,
        *,
        parts: bool = False,
    ) -> list[Reply]: ...

    async def ask(self, node: NodeId, session: Session, words: list[bytes], timeout_ms: int) -> Reply: ...

    def call_of(self, job: Job, records: Sequence[Record] = ()) -> Call: ...

    def finish(self, job: Job, reply: Reply) -> None: ...

    def spawn(self, work: Coroutine[Any, Any, None]) -> None: ...
