"""Pushes and pops of single elements that arrive together. Those at one end of a list run as one command.

Routing, a message and a handler cost about the same for one element as for hundreds. So many LPUSH become one
LPUSH with all their values, and many RPOP become one SADIK.POP. The reply is then split among the commands.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from sadik.api.resp.admission import Admitted
from sadik.api.resp.commands import table
from sadik.api.resp.commands.call import DEFAULT
from sadik.api.resp.commands.members import PART_BYTES, PART_ELEMENTS
from sadik.api.resp.instruments import RespInstruments
from sadik.api.resp.job import Job, Runner
from sadik.api.resp.session import Session
from sadik.api.resp.values import NOT_RUN, Failure, Reply, plain
from sadik.env.clock import Clock

_PUSHES: Final = frozenset({"lpush", "rpush"})
_POPS: Final = {"lpop": b"LEFT", "rpop": b"RIGHT"}


class EndRun(NamedTuple):
    """Commands of one connection that differ only in their values.

    Attributes:
        first: The first command.
        answer: Called once, with the replies. Those of the last commands may be ``NOT_RUN``.
    """

    session: Session
    first: Admitted
    commands: list[list[bytes]]
    answer: Callable[[list[Reply]], None]


class ListEnds:
    """Joins pushes and pops.

    Args:
        value_bytes_max: The limit of a value. A push above it runs by itself, so no other push fails.
    """

    def __init__(
        self, runner: Runner, instruments: RespInstruments, clock: Clock, value_bytes_max: int
    ) -> None:
        self._runner = runner
        self._instruments = instruments
        self._clock = clock
        # The joined pushes must fit into one commit.
        self._value_bytes_max = min(value_bytes_max, PART_BYTES // PART_ELEMENTS)

    def takes(self, item: Admitted) -> bool:
        """Return True if several such pushes or pops can run as one command."""
        name, arguments = item.command.name, item.arguments
        if name in _PUSHES:
            return (
                len(arguments) == 3 and len(arguments[2]) <= self._value_bytes_max and item.options is DEFAULT
            )
        return name in _POPS and len(arguments) == 2 and item.options is DEFAULT

    def is_like(self, first: list[bytes], other: list[bytes]) -> bool:
        """Return True if ``other`` can run as one command with ``first``, which ``takes`` has accepted."""
        return (
            len(other) == len(first)
            and other[0] == first[0]
            and other[1] == first[1]
            and (len(other) == 2 or len(other[2]) <= self._value_bytes_max)
        )

    def run(self, runs: Sequence[EndRun], arrived_ns: int) -> None:
        """Run the commands of several connections. No run has more than ``PART_ELEMENTS`` commands."""
        ends: dict[tuple[bytes, bytes, str], list[EndRun]] = {}
        for run in runs:
            ends.setdefault((run.session.bucket, run.first.keys[0], run.first.command.name), []).append(run)
        parts = [part for same in ends.values() for part in _parts_of(same)]
        self._runner.start([self._job_of(part, arrived_ns) for part in parts])

    def _job_of(self, runs: Sequence[EndRun], arrived_ns: int) -> Job:
        session, first = runs[0].session, runs[0].first
        name, key = first.arguments[:2]
        count = sum([len(run.commands) for run in runs])
        if first.command.name in _PUSHES:
            values = [command[2] for run in runs for command in run.commands]
            item = first._replace(arguments=[name, key, *values])
        else:
            arguments = [b"SADIK.POP", key, _POPS[first.command.name], b"%d" % count]
            item = first._replace(command=table.COMMANDS[b"sadik.pop"], arguments=arguments)
        return Job(session, item, arrived_ns, partial(self._answer, runs, count, arrived_ns), part=True)

    def _answer(self, runs: Sequence[EndRun], count: int, arrived_ns: int, reply: Reply) -> None:
        """Give each command its share of a reply."""
        name, instruments = runs[0].first.command.name, self._instruments
        replies: list[Reply]
        ran = count
        if isinstance(reply, Failure):
            replies = [reply] * count
        elif name in _PUSHES:
            length = plain(reply)
            replies = list(range(length - count + 1, length + 1))
        else:
            replies = plain(reply)
            if replies[-1:] != [None]:
                # The commit was full, so the list may have more elements.
                ran = len(replies)
            replies += [None if ran == count else NOT_RUN] * (count - len(replies))
        took_ns = self._clock.monotonic_ns() - arrived_ns
        instruments.ran(name, took_ns, ran)
        if isinstance(reply, Failure):
            instruments.failed(name, reply, ran)
        else:
            instruments.ok_replies.value += ran
        if instruments.slow_log.takes(took_ns // 1000):
            session, words = runs[0].session, runs[0].commands[0]
            instruments.slow_log.add(session, words, took_ns // 1000, self._clock.wall_ms(), beside=ran - 1)
        first = 0
        for run in runs:
            run.answer(replies[first : first + len(run.commands)])
            first += len(run.commands)


def _parts_of(runs: Sequence[EndRun]) -> Iterator[Sequence[EndRun]]:
    """Cut runs into parts whose elements fit into one commit."""
    first = count = 0
    for number, run in enumerate(runs):
        count += len(run.commands)
        if count > PART_ELEMENTS:
            yield runs[first:number]
            first, count = number, len(run.commands)
    yield runs[first:]
