"""Splits a multi-key or multi-element command that spans coordinators or is very long.

MSET, MGET and DEL may name a million keys. ``Executor`` runs such a command in a task (``run_in_parts``),
which issues smaller commands of the same name. Other clients are served in between. Inside MULTI or a script,
a command is never split.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from functools import partial
from typing import Final

from sadik.commands.core.arguments import check_value_bytes
from sadik.commands.core.call import ELEMENT_BYTES_MAX, Call, long_element_error
from sadik.commands.core.error_replies import failures_in, refusal, refusal_of_parts
from sadik.commands.core.job import Job
from sadik.commands.core.reply_limit import output_limit
from sadik.commands.core.values import Reply, size_of
from sadik.commands.execution.admission import job_of
from sadik.errors import LimitReached

_NAMED_MAX: Final = 1024
"""The maximum number of keys or elements in one part."""


def is_long(job: Job) -> bool:
    """Whether a command names too many keys or elements for one step."""
    command = job.command
    if command.combine is None:
        return False
    if command.element_at:
        return len(command.element_positions(job.arguments)) > _NAMED_MAX
    return command.has_independent_keys and len(job.keys) > _NAMED_MAX


async def run_in_parts(call: Call) -> Reply:
    """Run a command as several smaller commands, and merge their replies."""
    job, session = call.job, call.session.for_parts(call.session.protocol)
    command, bytes_left = job.command, call.server.limits.output_bytes_max // 2
    assert command.combine is not None, f"{command.name} cannot be split into parts"
    # A name or a value that is too long is refused before any part has run.
    if command.pairs:
        check_value_bytes(call.server, max(map(len, job.arguments[2::2])))
    if command.element_at and any(
        len(job.arguments[at]) > ELEMENT_BYTES_MAX for at in command.element_positions(job.arguments)
    ):
        raise long_element_error()
    # The parts are dropped if the client times out.
    call.session.on_end = partial(session.end, is_lost=True)
    replies: list[Reply] = []
    for words in _by_size(job):
        parts = [job_of(session, command, part_words) for part_words in _by_coordinator(call, words)]
        part_replies = await call.server.executor.run_jobs(session, parts)
        if (bytes_left := bytes_left - size_of(part_replies)) < 0:
            limit = output_limit(call.server.limits.output_bytes_max)
            too_large = LimitReached(f"the reply, counted twice because it is copied, exceeds {limit}")
            part_replies.append(refusal(too_large))
        if failed := failures_in(part_replies):
            # Earlier parts have been applied, and later parts do not run.
            return refusal_of_parts(
                failed, whole=not job.writes or (not replies and len(failed) == len(part_replies))
            )
        replies += part_replies
    return command.combine(replies)


def _by_size(job: Job) -> Iterator[list[bytes]]:
    command, arguments = job.command, job.arguments
    positions = (
        command.element_positions(arguments) if command.element_at else command.key_positions(arguments)
    )
    # A score precedes its element, and a field's value follows it.
    first = positions.start - (positions.step - (len(arguments) - positions[-1]))
    for at in range(first, len(arguments), _NAMED_MAX * positions.step):
        yield arguments[:first] + arguments[at : at + _NAMED_MAX * positions.step]


def _by_coordinator(call: Call, words: list[bytes]) -> list[list[bytes]]:
    command = call.job.command
    if command.element_at or not command.writes:
        return [words]
    bucket, replication = call.server.node.buckets.get(call.session.bucket), call.replication
    parts: dict[Hashable, list[bytes]] = {}
    for at in command.key_positions(words):
        parts.setdefault(replication.subcommand_group(bucket, words[at]), words[:1]).extend(
            words[at : at + command.step]
        )
    return list(parts.values())
