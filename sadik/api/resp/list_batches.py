"""Runs the commands of a queue as plain operations on elements, so no element needs a ``Record``.

R replicas have just compared the lists. A command chooses its positions in this node's list, and
``Coordinator.submit`` writes or deletes them. This node's list shows the changes when ``submit`` returns.

Anything unusual is left to the handlers (``commands/list_writes.py``): other commands, errors, removals from
a list with an expiry, and operations that the batch has not done.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from sadik.api.resp.commands.arguments import check_value_bytes
from sadik.api.resp.commands.call import DEFAULT
from sadik.api.resp.commands.list_writes import (
    end_and_count,
    end_of,
    entries_at_end,
    new_positions,
    part_reply,
)
from sadik.api.resp.commands.members import PART_BYTES
from sadik.api.resp.error_replies import refusal, refusal_of_parts
from sadik.api.resp.job import Job, Runner
from sadik.api.resp.script_data import Whole
from sadik.api.resp.values import Reply, size_of
from sadik.errors import SadikError, Unavailable
from sadik.kernels import batch as columns
from sadik.kernels import members as kernel
from sadik.kernels import typed
from sadik.node.coordinator.coordinator import Coordinator
from sadik.node.items import Named

_ELEMENTS_MAX: Final = 1024
"""So many elements fill a batch. They take some milliseconds, in which no other client is served."""
_REMOVAL: Final = "removal"
_CHANGES: Final = {
    "lpush": "left",
    "rpush": "right",
    **dict.fromkeys(("sadik.pop", "sadik.lend", "sadik.take"), _REMOVAL),
}
"""The commands that run in a batch. Each list gets one kind of change, so its result is predictable."""
_IN_PART: Final = Unavailable("a part of the elements was written", maybe_applied=True)

Wholes = Mapping[Whole, kernel.Members | None]


@dataclass(slots=True)
class _List:
    """A list in one batch.

    Attributes:
        members: The list before the batch.
        end: The position that the last push of the batch has taken.
        added, added_bytes: The elements of the pushes of the batch.
        passed: The positions that are lent, or that the batch removes.
        removed: The positions that the batch removes.
        is_stopped: An operation was not done, so the later commands on the list were planned wrongly.
    """

    named: Named
    members: kernel.Members
    change: str
    passed: set[bytes] = field(default_factory=set)
    removed: set[bytes] = field(default_factory=set)
    end: bytes = b""
    added: int = 0
    added_bytes: int = 0
    is_stopped: bool = False


@dataclass(slots=True)
class _Step:
    """A command with the reply that it gets if its operations succeed.

    Attributes:
        first, stop: Its operations on elements.
        values: The values that it pops.
        lent: The positions that it lends.
        is_open: The operations are under way, and the command waits for them.
    """

    job: Job
    list: _List
    reply: Reply = None
    first: int = 0
    stop: int = 0
    values: Sequence[bytes] = ()
    lent: Sequence[bytes] = ()
    is_open: bool = False


class ListBatches:
    """Runs the commands of groups in batches, as far as that is possible."""

    def __init__(self, coordinator: Coordinator, runner: Runner) -> None:
        self._coordinator = coordinator
        self._runner = runner

    async def run(self, jobs: Sequence[Job], wholes: Wholes) -> Sequence[Job]:
        """Begin the first commands of a group, and return those that are left to the handlers."""
        # The commands of a connection stay in one commit if one of them needs a handler.
        mixed = {job.session.id for job in jobs if job.item.command.name not in _CHANGES}
        while jobs:
            batch, taken = _ListBatch(self._coordinator, self._runner, wholes), 0
            while taken < len(jobs) and jobs[taken].session.id not in mixed and batch.take(jobs[taken]):
                taken += 1
            undone = batch.submit() if taken else []
            jobs = [*undone, *jobs[taken:]]
            if undone or not taken:
                break
            if jobs and batch.is_full:
                await asyncio.sleep(0)
        return jobs


class _ListBatch:
    """Plans commands, submits their operations, and answers them."""

    def __init__(self, coordinator: Coordinator, runner: Runner, wholes: Wholes) -> None:
        self._coordinator = coordinator
        self._runner = runner
        self._wholes = wholes
        self._batch = columns.Batch()
        self._lists: dict[tuple[bytes, bytes], _List] = {}
        self._steps: list[_Step] = []
        self._reply_bytes = 0
        # The steps that were decided before ``submit`` returned; None afterwards.
        self._early: list[int] | None = []

    @property
    def is_full(self) -> bool:
        return self._batch.count >= _ELEMENTS_MAX or self._batch.used + self._reply_bytes >= PART_BYTES

    # Planning.

    def take(self, job: Job) -> bool:
        """Add a command; False if it does not fit this batch."""
        item = job.item
        if job.earlier or self.is_full or len(item.arguments) > 2 + _ELEMENTS_MAX:
            return False
        if job.budget is not None and job.budget.bytes_left <= 0:
            return False
        try:
            found = self._list_of(job.session.bucket, item.keys[0], _CHANGES[item.command.name])
            if found is None or sum(map(len, item.arguments)) > PART_BYTES:
                return False
            step = _Step(job, found, first=self._batch.count, stop=self._batch.count)
            step.reply = _PLANS[item.command.name](self, step)
        except SadikError:
            return False
        self._steps.append(step)
        self._reply_bytes += size_of(step.reply)
        return True

    def _list_of(self, bucket: bytes, key: bytes, change: str) -> _List | None:
        """The list of a key; None if this batch cannot change it in that way."""
        if (found := self._lists.get((bucket, key))) is not None:
            return found if found.change == change else None
        coordinator, vnodes = self._coordinator, self._coordinator.vnodes
        named, now_ms = Named.of(vnodes.buckets.get(bucket), key), vnodes.clock.wall_ms()
        kept = vnodes.member_index.current(named, typed.LIST, now_ms)
        if kept is None or kept.members is not self._wholes.get(Whole(bucket, key, typed.LIST)):
            return None
        # ``submit`` would send the operations of an unfit node to another node.
        if coordinator.fitness.unfit and coordinator.holder(bucket, key) is not None:
            return None
        found = _List(named, kept.members, change)
        if change != _REMOVAL:
            coordinator.check_lists()
            found.end = end_of(kept.members, left=change == "left")
        elif kept.view(named.bucket.floor, now_ms).expires_at_ms == -1:
            found.passed.update(coordinator.loans.of(named.digest))
        else:
            return None
        self._lists[bucket, key] = found
        return found

    def _push(self, step: _Step) -> Reply:
        found, values, vnodes = step.list, step.job.item.arguments[2:], self._coordinator.vnodes
        size = sum(map(len, values))
        check_value_bytes(self._runner.call_of(step.job).server, max(map(len, values)))
        vnodes.member_index.check_room(found.members, found.added_bytes + size)
        positions = new_positions(found.end, len(values), vnodes, left=found.change == "left")
        self._add(step, columns.SET, positions, values)
        found.end = positions[-1]
        found.added += len(values)
        found.added_bytes += size
        return len(found.members) + found.added

    def _pop(self, step: _Step) -> Reply:
        left, count = end_and_count(step.job.item.arguments)
        entries = entries_at_end(step.list.members, count, step.list.passed, left=left)
        self._remove(step, [position for position, _ in entries])
        step.values = [value for _, value in entries]
        return part_reply(step.values, count)

    def _lend(self, step: _Step) -> Reply:
        left, count = end_and_count(step.job.item.arguments)
        entries = entries_at_end(step.list.members, count, step.list.passed, left=left)
        step.lent = [position for position, _ in entries]
        step.list.passed.update(step.lent)
        return [part for entry in entries for part in entry]

    def _take(self, step: _Step) -> Reply:
        found, named = step.list, dict.fromkeys(step.job.item.arguments[2:])
        positions = [one for one in named if one in found.members and one not in found.removed]
        self._remove(step, positions)
        return len(positions)

    def _remove(self, step: _Step, positions: Sequence[bytes]) -> None:
        step.list.passed.update(positions)
        step.list.removed.update(positions)
        if positions:
            self._add(step, columns.DELETE, positions, [b""] * len(positions))

    def _add(self, step: _Step, kind: int, positions: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Append the operations of a command: one look at its key, and one write for each element."""
        append, key = self._batch.append, step.list.named.name
        append(columns.KEY, key)
        step.first, prefix = self._batch.count, key + bytes((typed.LIST,))
        for position, value in zip(positions, values, strict=True):
            append(kind, prefix + position, value)
        step.stop = self._batch.count

    # Running.

    def submit(self) -> list[Job]:
        """Run the operations, and return the commands of which nothing was done."""
        steps, options = self._steps, self._steps[0].job.item.options
        if self._batch.count:
            stops = [step.stop for step in steps]
            self._coordinator.submit(
                self._batch, stops, self._answer, None if options is DEFAULT else options
            )
        undone = [step.job for step in steps if not self._begin(step)]
        early, self._early = self._early or [], None
        self._answer(self._batch, early if self._batch.count else range(len(steps)))
        return undone

    def _begin(self, step: _Step) -> bool:
        """Note how much of a command this node has done; False if it has done nothing."""
        found, job, loans = step.list, step.job, self._coordinator.loans
        done = self._written(step)
        if found.is_stopped or done < step.stop - step.first:
            # The operations behind the first one that was not done are not done either.
            found.is_stopped = True
            if not done:
                return False
            step.reply = step.values[:done] if step.values else refusal(_IN_PART)
        if job.item.command.name == "sadik.take":
            loans.end(found.named.digest, job.item.arguments[2:])
        loans.add(found.named.digest, step.lent)
        job.charge(step.reply)
        step.is_open = True
        return True

    def _written(self, step: _Step) -> int:
        """The number of the first elements of a command that this node may have written."""
        if step.first == step.stop:
            return 0
        statuses = self._batch.status[step.first : step.stop]
        if statuses[0] == columns.FAILED:
            # A write has no error yet if it has missed its quorum while the look at its key goes on.
            error = self._batch.errors.get(step.first)
            return len(statuses) * (error is None or getattr(error, "maybe_applied", False))
        return len(statuses) - len(statuses.lstrip(bytes((columns.OK,))))

    def _answer(self, batch: columns.Batch, numbers: Sequence[int]) -> None:
        """Answer the commands whose operations are decided."""
        if self._early is not None:
            self._early += numbers
            return
        for number in numbers:
            step = self._steps[number]
            if not step.is_open:
                continue
            own = range(step.first, step.stop) if batch.errors else ()
            errors = {refusal(batch.errors[i]): None for i in own if i in batch.errors}
            reply = refusal_of_parts(errors, whole=True) if errors else step.reply
            self._runner.finish(step.job, reply)


_PLANS: Final[dict[str, Callable[[_ListBatch, _Step], Reply]]] = {
    "lpush": _ListBatch._push,
    "rpush": _ListBatch._push,
    "sadik.pop": _ListBatch._pop,
    "sadik.lend": _ListBatch._lend,
    "sadik.take": _ListBatch._take,
}
