"""Pops of single elements that arrive together. All pops from one collection run as one command.

A pop needs a write to W replicas, and often a message to the key's coordinator. Both cost about the same for
one element as for hundreds.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

from sadik.api.resp.admission import Admitted
from sadik.api.resp.commands.call import DEFAULT
from sadik.api.resp.commands.members import PART_ELEMENTS
from sadik.api.resp.error_replies import reply_of
from sadik.api.resp.job import Job, Runner
from sadik.api.resp.turn_groups import TurnGroups
from sadik.api.resp.values import Failure, Reply

Place = tuple[bytes, bytes, str, bool]
"""Bucket and key, the command's name, and ``Job.forwarded``."""


def is_pop(item: Admitted) -> bool:
    """Whether a command removes one element, and can run together with other such commands."""
    return item.command.part_replies is not None and len(item.arguments) == 2 and item.options is DEFAULT


class Pops:
    """Runs the commands for which ``is_pop`` is true.

    Args:
        run: Runs one command, and returns its reply.
    """

    def __init__(self, runner: Runner, run: Callable[[Job], Awaitable[Reply]]) -> None:
        self._runner = runner
        self._run = run
        self._groups: TurnGroups[Place, Job] = TurnGroups(lambda _, jobs: runner.spawn(self._pop(jobs)))

    def add(self, job: Job) -> None:
        """Run a command with all others that come in this turn of the event loop."""
        session, item = job.session, job.item
        place = session.bucket, item.keys[0], item.command.name, job.forwarded
        self._groups.add(place, job)

    async def _pop(self, jobs: Sequence[Job]) -> None:
        # A command of more elements needs several commits. If a later one failed, the short reply would
        # look like the end of the collection.
        for first in range(0, len(jobs), PART_ELEMENTS):
            part = jobs[first : first + PART_ELEMENTS]
            for job, reply in zip(part, await self._replies(part), strict=True):
                job.charge(reply)
                self._runner.finish(job, reply)

    async def _replies(self, jobs: Sequence[Job]) -> Sequence[Reply]:
        session, item = jobs[0].session, jobs[0].item
        assert item.command.part_replies is not None
        together = item._replace(arguments=[*item.arguments, b"%d" % len(jobs)])
        job = jobs[0]._replace(session=replace(session, protocol=3), item=together, budget=None, direct=False)
        try:
            reply = await self._run(job)
        except Exception as failure:  # noqa: BLE001  A bug must not leave clients without an answer.
            reply = reply_of(item.command.name, failure)
        if isinstance(reply, Failure):
            return [reply] * len(jobs)
        return item.command.part_replies(reply, len(jobs))
