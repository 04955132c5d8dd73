"""Completes the fast-path commands that failed in a batch, or that the batch left to the handlers.

A kernel handles only the common case of a command. It leaves an operation undone if its key has another type,
if its record cannot be read, or if the batch has already read too much. Later operations on the same digest
are left undone too, so that the handlers can run them afterwards in their original order.

A command is split into *parts*, normally one per key or element. ``batcher.py`` and ``bulk.py`` run the
unfinished parts in the executor, and ``UnfinishedRun.answers`` combines the replies of all parts.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Final, TypeGuard

from sadik.api.resp.commands import table
from sadik.commands.core.error_replies import failures_in, outcome_unknown, refusal, refusal_of_parts
from sadik.commands.core.values import NOT_RUN, Encoded, Failure, Reply
from sadik.errors import WrongType
from sadik.kernels import batch as columns
from sadik.kernels import resp
from sadik.node.coordinator.context_operations import has_value

UNDONE: Final = bytes((columns.AGAIN, columns.LIMIT, columns.CLOCK))
"""Statuses of operations that the batch has not done."""


class UnfinishedRun:
    """The commands of one run, split into finished parts and parts for the handlers.

    Attributes:
        parts: The parts of commands that handlers must run, in this order.
        rest: The commands at the end that the batch has not begun. They run like new ones.
        hits, misses: The numbers of keys that reads have found, and have not found.
    """

    def __init__(self, batch: columns.Batch, first: int, stop: int, *, resp3: bool, now_ms: int) -> None:
        self.parts: list[list[bytes]] = []
        self.rest: list[list[bytes]] = []
        self.hits = self.misses = 0
        self._batch = batch
        self._resp3 = resp3
        self._now_ms = now_ms
        self._unwritten: set[bytes] = set()
        # The name of each command, and the replies of its parts. NOT_RUN stands for a handler's reply.
        self._commands: list[tuple[bytes, list[Reply]]] = []
        # The indexes in ``parts`` whose write is already stored. If their handler fails, the client must be
        # told that the outcome is unknown, not that the write was refused.
        self._written: set[int] = set()
        end = first + len(batch.status[first:stop].rstrip(UNDONE))
        for start, after, words in resp.commands_of(batch, first, stop):
            if start >= end:
                self.rest.append(words)
            else:
                self._commands.append((words[0].lower(), list(self._replies(range(start, after)))))

    def answers(self, replies: Sequence[Reply]) -> list[tuple[str, Reply]]:
        """The name and the reply of each command, given the replies to ``parts``."""
        handler_replies = (
            outcome_unknown(reply) if number in self._written and _is_unanswered(reply) else reply
            for number, reply in enumerate(replies)
        )
        answers: list[tuple[str, Reply]] = []
        for name, batch_replies in self._commands:
            command, parts = (
                table.COMMANDS[name],
                [next(handler_replies) if reply is NOT_RUN else reply for reply in batch_replies],
            )
            if failed := failures_in(parts):
                is_whole = len(failed) == len(parts) or "write" not in command.flags
                answers.append((command.name, refusal_of_parts(failed, whole=is_whole)))
            elif len(parts) == 1 or command.combine is None:
                answers.append((command.name, parts[0]))
            else:
                answers.append((command.name, command.combine(parts)))
        return answers

    def _replies(self, command: range) -> Iterator[Reply]:
        """Yield the replies of a command's parts. Consecutive undone elements share one handler call."""
        is_on_elements = self._batch.kinds[command.start] == columns.KEY
        if is_on_elements and (error := self._error(command)):
            yield error
            return
        for is_done, group in groupby(self._steps(command), self._is_done):
            steps = list(group)
            if is_on_elements and not is_done:
                steps = [range(steps[0].start, steps[-1].stop)]
            for step in steps:
                if (error := self._error(step)) or is_done:
                    yield error or self._reply(
                        step, is_lookup=not is_on_elements or step.start == command.start
                    )
                else:
                    self._leave_to_handler(step)
                    yield NOT_RUN

    def _steps(self, command: range) -> Iterator[range]:
        """Yield the operations of each key or element. Those of the first element begin with the KEY."""
        kinds = self._batch.kinds[command.start : command.stop]
        leading = len(kinds) - len(kinds.lstrip(bytes((columns.KEY, columns.MAKE))))
        # A read follows each increment. A LOOK may precede other writes.
        has_look = kinds[leading] == columns.LOOK and kinds[-1] != columns.LOOK
        step_size = 2 if has_look or kinds[leading] == columns.ADD else 1
        for stop in range(command.start + leading + step_size, command.stop + 1, step_size):
            yield range(
                command.start if stop - step_size == command.start + leading else stop - step_size, stop
            )

    def _is_done(self, step: range) -> bool:
        """True if the batch has answered a step. A read must not be answered before an earlier write."""
        batch, address = self._batch, self._batch.digest(step[-1])
        writes = any(batch.kinds[i] & columns.WRITES for i in step)
        if any(batch.status[i] in UNDONE for i in step):
            if writes:
                self._unwritten.add(address)
            return False
        return writes or address not in self._unwritten

    def _error(self, operations: range) -> Failure | None:
        batch = self._batch
        failed = [batch.errors[i] for i in reversed(operations) if batch.status[i] == columns.FAILED]
        if not failed:
            return None
        reply = refusal_of_parts(map(refusal, failed), whole=True)
        return outcome_unknown(reply) if self._has_written(operations) else reply

    def _has_written(self, operations: range) -> bool:
        batch = self._batch
        return any(batch.kinds[i] & columns.WRITES and batch.status[i] == columns.OK for i in operations)

    def _reply(self, step: range, *, is_lookup: bool) -> Reply:
        batch = self._batch
        if is_lookup and not any(batch.kinds[i] & columns.WRITES for i in step):
            is_hit = batch.status[step.start] == columns.OK
            if batch.kinds[step.start] == columns.CONTEXT_GET:
                is_hit = has_value(batch.value(step.start))
            self.hits += is_hit
            self.misses += not is_hit
        return Encoded(resp.encode_run(batch, step.start, step.stop, self._resp3, self._now_ms))

    def _leave_to_handler(self, operations: range) -> None:
        """Leave some operations to a handler."""
        batch = self._batch
        (_, _, words), *others = resp.commands_of(batch, operations.start, operations.stop)
        if any(batch.kinds[i] == columns.ADD and batch.status[i] == columns.OK for i in operations):
            # The increment is applied, and only the new total is missing. Adding 0 reads it.
            words[-1] = b"0"
        if self._has_written(operations):
            self._written.add(len(self.parts))
        self.parts.append([*words, *(word for _, _, more in others for word in more[2:])])


def _is_unanswered(reply: Reply) -> TypeGuard[Failure]:
    """True for an error that says nothing about the key's value."""
    return isinstance(reply, Failure) and reply.code not in ("ERR", WrongType.code)
