"""Runs the handlers of a group of commands on this node.

One batch reads the records of all commands. The handlers then run in order, and one batch writes the changes.
Commands on the same key share its record, so the second sees the changes of the first. A handler that fails
has changed nothing. If the read or the write of a group fails, the commands run again in smaller groups,
because one key may be the cause.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from sadik.api.resp.admission import kinds_of
from sadik.api.resp.commands.call import NeedsMore, Partial
from sadik.api.resp.error_replies import refusal, reply_of
from sadik.api.resp.instruments import RespInstruments
from sadik.api.resp.job import Job, Runner, runs_of
from sadik.api.resp.list_groups import Compared, Done, ListGroups
from sadik.api.resp.script_data import ScriptData, Whole
from sadik.api.resp.values import NOT_RUN, Failure, Reply, size_of
from sadik.errors import Misrouted, Overloaded, SadikError
from sadik.node.coordinator.coordinator import Coordinator
from sadik.node.records import Record
from sadik.node.vnode import Address

_ELEMENTS_MAX: Final = 1024
"""So many changed elements of lists fill a commit."""


class _Ran(NamedTuple):
    """A command whose handler has run.

    Attributes:
        needs_more: The handler needs more than its records, and has given no reply.
        is_touched: The reply holds only if the commit succeeds.
    """

    job: Job
    reply: Reply
    is_touched: bool = False
    wrote: bool = False
    needs_more: bool = False


class Groups:
    """Runs groups whose commands all have the same options.

    Args:
        is_here: Says whether this node may run a command.
        run_awaited: Begins a command whose handler needs more than its records.
        bytes_max: The most bytes that one commit takes.
    """

    def __init__(
        self,
        coordinator: Coordinator,
        runner: Runner,
        instruments: RespInstruments,
        is_here: Callable[[Job], bool],
        run_awaited: Callable[[Job], None],
        bytes_max: int,
    ) -> None:
        self._coordinator = coordinator
        self._runner = runner
        self._instruments = instruments
        self._is_here = is_here
        self._run_awaited = run_awaited
        self._bytes_max = bytes_max
        self._list_groups = ListGroups(coordinator, runner, self._read)

    def run(self, jobs: Sequence[Job]) -> None:
        """Read the records of some commands, run the handlers, and store the changes."""
        if any(job.item.command.changes_lists for job in jobs):
            self._list_groups.add(jobs)
        else:
            self._read(jobs, None, lambda used: None)

    def _read(self, jobs: Sequence[Job], lists: Compared | None, done: Done) -> None:
        """Run a group whose lists are compared (``list_groups.Run``)."""
        options = jobs[0].item.options
        addresses = [address for job in jobs for address in job.item.addresses(job.session.bucket)]
        deadline_ns = self._coordinator.deadline_ns(options)
        if not addresses:
            self._run_on(jobs, {}, None, deadline_ns)
            return

        def ready(found: dict[Address, Record] | SadikError) -> None:
            used = None
            try:
                if not isinstance(found, SadikError):
                    used = self._run_on(jobs, found, lists, deadline_ns)
                elif len(jobs) > 1:
                    self._run_apart(jobs)
                else:
                    self._runner.finish(jobs[0], refusal(found))
            finally:
                done(used)

        kinds = kinds_of([(job.session.bucket, job.item) for job in jobs])
        if lists is None:
            quorum = not all(job.item.blind for job in jobs)
        else:
            quorum = not (lists.is_known and all(job.item.command.changes_lists for job in jobs))
            addresses = list(dict.fromkeys([*addresses, *lists.more]))
        self._coordinator.read_records(addresses, options, ready, quorum=quorum, kinds=kinds)

    def run_handler(
        self, job: Job, own: list[Record], now_ms: int | None = None, data: ScriptData | None = None
    ) -> Reply:
        """The reply of one command, which changes its records and commits nothing.

        Raises:
            NeedsMore: The records are as before.
        """
        command = job.item.command
        call = self._runner.call_of(job, own)
        if now_ms is not None:
            call.now_ms = now_ms
        kept = [(record, record.state()) for record in own]
        assert command.handler is not None, f"{command.name} was admitted without a handler"
        try:
            if job.budget is not None and not job.earlier:
                job.budget.check()
            if data is not None and command.changes_lists:
                call.data = data
                with data.all_or_nothing():
                    reply = command.handler(call)
            else:
                reply = command.handler(call)
            for record in own:
                if record.changed:
                    self._coordinator.check_limits(record)
            if "readonly" in command.flags:
                # A collection counts as found whichever of its elements are asked for.
                found = sum(bool(record.kind) or record.exists for record in call.records)
                self._instruments.hits.value += found
                self._instruments.misses.value += len(call.records) - found
        except Exception as failure:
            for record, state in kept:
                record.restore(state)
            if isinstance(failure, NeedsMore):
                raise
            reply = reply_of(command.name, failure)
        job.charge(reply)
        return reply

    def _run_on(
        self, jobs: Sequence[Job], records: dict[Address, Record], lists: Compared | None, deadline_ns: int
    ) -> list[Address] | None:
        """Run the handlers in order, then commit once. Nothing in between may wait.

        Returns:
            None. If the lists were not enough, nothing is done, and the result is the addresses to read.
        """
        if lists is None:
            ran, left = self._run_handlers(jobs, records, None)
        else:
            now_ms = self._coordinator.vnodes.clock.wall_ms()
            data = ScriptData(
                self._coordinator, records, lists.wholes, now_ms, reads_here=True, untimed=lambda read: read()
            )
            try:
                ran, left = self._run_handlers(jobs, records, data)
            finally:
                data.end()
            if data.is_rehearsal:
                _refund(ran)
                return [place for place in data.used if not isinstance(place, Whole)]
        if touched := [one for one in ran if one.is_touched]:
            changed = [record for record in records.values() if record.changed]
            committed = partial(self._on_commit, touched, left)
            self._coordinator.commit(changed, jobs[0].item.options, committed, deadline_ns=deadline_ns)
        for one in ran:
            if one.needs_more:
                self._run_awaited(one.job)
            elif not one.is_touched:
                self._runner.finish(one.job, one.reply)
        return None

    def _run_handlers(
        self, jobs: Sequence[Job], records: dict[Address, Record], data: ScriptData | None
    ) -> tuple[list[_Ran], Sequence[Job]]:
        """Run handlers, and return their outcomes with the commands that must wait for the commit.

        A read has a limit, but a few bytes of SETRANGE make a value of many MiB, and LTRIM removes many
        elements. So the commands stop once the commit would be too large.
        """
        ran: list[_Ran] = []
        sizes: dict[Record, int] = {}
        size = 0
        for number, job in enumerate(jobs):
            if job.is_held_back:
                ran.append(_Ran(job, NOT_RUN))
                continue
            addresses = job.item.addresses(job.session.bucket)
            own = [records[address] for address in addresses] if data is None else data.read(addresses)
            if size and size + sum(len(record.stored) for record in own) > self._bytes_max:
                return ran, jobs[number:]
            stored, known = [record.stored for record in own], len(records)
            try:
                reply = self.run_handler(job, own, None, data)
            except NeedsMore:
                ran.append(_Ran(job, None, needs_more=True))
                if data is not None and data.is_rehearsal:
                    # A record is missing, which the next command may ask for too.
                    return ran, jobs[number + 1 :]
                continue
            wrote = any(record.stored is not old for record, old in zip(own, stored, strict=True))
            if wrote:
                for record in own:
                    size += len(record.stored) - sizes.get(record, 0)
                    sizes[record] = len(record.stored)
            if data is None:
                ran.append(_Ran(job, reply, wrote or any(record.changed for record in own), wrote))
                continue
            # The record of a key does not show the changes of its elements.
            ran.append(_Ran(job, reply, True, job.item.writes))
            if isinstance(reply, Failure):
                data.note_restored(own)
            size += (len(records) - known) * self._bytes_max // _ELEMENTS_MAX
            size += sum(map(len, job.item.arguments))
            if isinstance(reply, Partial) or data.is_rehearsal:
                return ran, jobs[number + 1 :]
        return ran, ()

    def _on_commit(self, touched: Sequence[_Ran], left: Sequence[Job], failure: SadikError | None) -> None:
        """Answer the commands that have written, and those that have read their changes."""
        surely_not = failure is not None and not getattr(failure, "maybe_applied", False)
        # This node may have found out just now that it is unfit to coordinate.
        is_elsewhere = surely_not and not all(self._is_here(one.job) for one in touched)
        misrouted = is_elsewhere or isinstance(failure, Misrouted)
        if misrouted or (surely_not and len(touched) > 1 and not isinstance(failure, Overloaded)):
            # All commands run again, readers included. If a key has another coordinator since its read, the
            # commands go there, even those that were forwarded to this node.
            _refund(touched)
            jobs = [*(one.job for one in touched), *left]
            self._run_apart([job._replace(forwarded=job.forwarded and not misrouted) for job in jobs])
            return
        for job, reply, _, wrote, _ in touched:
            if failure is not None and (wrote or surely_not):
                self._runner.finish(job, refusal(failure))
            elif isinstance(reply, Partial):
                rest = job.item._replace(arguments=reply.rest)
                left = [job._replace(item=rest, earlier=[*job.earlier, reply.value]), *left]
            else:
                self._runner.finish(job, reply)
        if left:
            self._runner.spawn(self._run_later(left))

    def _run_apart(self, jobs: Sequence[Job]) -> None:
        """Run a failed group again. Each connection gets a group, or else each command runs alone."""
        runs = runs_of(job._replace(is_repeated=True) for job in jobs)
        for run in runs:
            if len(runs) > 1 and len(run) > 1:
                self.run(run)
            else:
                self._runner.one_by_one(run)

    async def _run_later(self, jobs: Sequence[Job]) -> None:
        """Run a group in a task, so that other clients get a turn first."""
        self.run(jobs)


def _refund(ran: Sequence[_Ran]) -> None:
    """Give back the bytes of replies that are dropped."""
    for one in ran:
        if one.job.budget is not None and not one.needs_more and one.reply is not NOT_RUN:
            one.job.budget.bytes_left += size_of(one.reply)
