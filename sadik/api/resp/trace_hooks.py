"""Passes the commands of Redis clients to a trace (``api/traces.py``), when they are answered.

A command becomes one traced request per key. Only the node that the client is connected to records it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from sadik.api.resp.batching.batcher import Batcher, BatchRuns
from sadik.api.resp.batching.slow_path import UNDONE
from sadik.api.resp.commands import table
from sadik.api.traces import Note, TracedRequest
from sadik.commands.core.command import Command
from sadik.commands.core.job import Job, Pipeline
from sadik.commands.core.values import NOT_RUN, Failure, NoArray, Reply, Status, size_of, unwrapped
from sadik.commands.execution.executor import Executor
from sadik.commands.handlers.datatypes.strings import set_is_blind
from sadik.kernels import batch as columns
from sadik.kernels import resp
from sadik.node.coordinator.context_operations import decode_siblings

_OPERATIONS: Final = {
    **dict.fromkeys(("set", "setex", "psetex", "mset"), "set"),
    **dict.fromkeys(("del", "unlink", "sadik.del"), "delete"),
    **dict.fromkeys(("incr", "incrby", "decr", "decrby", "incrbyfloat"), "incr"),
    **dict.fromkeys(("setnx", "msetnx"), "add"),
    "append": "append",
    "sadik.get": "gets",
    "sadik.put": "cas",
    # EXEC sends it for a watched key, and it changes no data.
    "sadik.guard": "",
}
"""The trace operation of each command. Any other read is a ``get``, and any other write a ``replace``."""
_VALUE_AT: Final = {"set": 2, "setex": 3, "psetex": 3, "sadik.put": 3}
_UNITS_MS: Final = {b"ex": 1000, b"px": 1, b"setex": 1000, b"psetex": 1, b"ttl_ms": 1}
"""The unit of the time to live, by the option or command that gives it."""
_GET_AND_SET: Final = bytes((columns.GET, columns.SET))


@contextmanager
def tap(batcher: Batcher, executor: Executor, note: Note) -> Iterator[None]:
    """Trace each command with keys. Fast-path commands end in the batcher, and others in the executor."""

    def note_pipeline(pipeline: Pipeline) -> None:
        if pipeline.next_job() is None:
            note(_requests_of_jobs(pipeline, pipeline.jobs))

    batcher.on_answered = lambda runs, batch, numbers: note(_requests_of_runs(runs, batch, numbers))
    executor.taps.append(note_pipeline)
    try:
        yield
    finally:
        batcher.on_answered = None
        executor.taps.remove(note_pipeline)


def _requests_of_runs(
    runs: BatchRuns, batch: columns.Batch, numbers: Sequence[int]
) -> Iterator[TracedRequest]:
    status, kinds, stops, buffers, arrived_ns = (
        batch.status,
        batch.kinds,
        runs.stops,
        runs.lanes,
        runs.arrived_ns,
    )
    # Copies, because a view would keep the batch from dropping its columns.
    lengths, sizes, ttls_ms = (
        memoryview(bytes(column)).cast("q")
        for column in (batch.value_lengths, batch.payload_lengths, batch.ttl_ms)
    )
    for number in numbers:
        first, stop, session = (
            stops[number - 1] if number else 0,
            stops[number],
            buffers[number].owner.session,
        )
        # Commands that the batch has not begun run again later, like new ones, and are traced then.
        begun = first + len(status[first:stop].rstrip(UNDONE))
        client, bucket = str(session.id), session.bucket
        if begun == stop and not kinds[first:stop].translate(None, _GET_AND_SET):
            # Most runs contain only GET and SET. The batch's columns describe them fully, and are much
            # cheaper to read than the commands' words.
            for i in range(first, stop):
                key = batch.name(i)[len(bucket) + 3 :]
                if kinds[i] == columns.SET:
                    yield TracedRequest(
                        arrived_ns, client, bucket, key, "set", sizes[i], -(-ttls_ms[i] // 1000)
                    )
                else:
                    yield TracedRequest(
                        arrived_ns, client, bucket, key, "get", lengths[i] if status[i] == columns.OK else 0
                    )
            continue
        for start, after, words in resp.commands_of(batch, first, stop):
            if start >= begun:
                break
            value_lengths = [
                lengths[i] if status[i] == columns.OK else 0
                for i in range(start, after)
                if kinds[i] == columns.GET
            ]
            if kinds[start] == columns.CONTEXT_GET and status[start] == columns.OK:
                value_lengths = [len(newest.payload) for newest in decode_siblings(batch.value(start))[0][:1]]
            command = table.COMMANDS[words[0].lower()]
            yield from _requests(arrived_ns, client, bucket, command, words, value_lengths)


def _requests_of_jobs(pipeline: Pipeline, jobs: Sequence[Job]) -> Iterator[TracedRequest]:
    for job in jobs:
        if job.inner is not None:
            yield from _requests_of_jobs(pipeline, job.inner)
        elif job.command is not None and job.keys and job.reply is not NOT_RUN:
            yield from _requests_of_job(pipeline, job, job.reply)


def _requests_of_job(pipeline: Pipeline, job: Job, reply: Reply) -> Iterator[TracedRequest]:
    count = len(job.keys)
    if job.command.name == "sadik.get":
        # The context comes first, and the newest value is the first one.
        reply = (
            next((value for value, *_ in unwrapped(reply)[1]), None)
            if not isinstance(reply, Failure)
            else None
        )
    if isinstance(reply, bytes):
        value_lengths = [len(reply)]
    else:
        has_items = not isinstance(reply, int | float | Status | Failure | NoArray | None)
        value_lengths = [size_of(reply) // count * has_items] * count
    client = str(pipeline.session.id)
    yield from _requests(
        pipeline.begun_ns, client, pipeline.bucket, job.command, job.arguments, value_lengths
    )


def _requests(
    arrived_ns: int,
    client: str,
    bucket: bytes,
    command: Command,
    words: list[bytes],
    value_lengths: Sequence[int],
) -> Iterator[TracedRequest]:
    """The traced requests of a command, one for each key.

    Args:
        value_lengths: The lengths of the values that a read has found, for each key or for each element.
    """
    operation, positions = _operation(command, words), command.key_positions(words)
    if not operation or not positions:
        return
    ttl_s = 0
    if operation in ("get", "gets"):
        sizes = (
            value_lengths if len(value_lengths) == len(positions) else [sum(value_lengths)] * len(positions)
        )
    elif operation == "delete":
        sizes = [0] * len(positions)
    elif command.pairs:
        sizes = [len(words[at + 1]) for at in positions]
    elif command.name in _VALUE_AT:
        at = _VALUE_AT[command.name]
        sizes, ttl_s = [len(words[at])], _ttl_s([words[0], words[2], *words[at + 1 :]])
    else:
        sizes = [sum(map(len, words[positions[-1] + 1 :])) // len(positions)] * len(positions)
    for at, size in zip(positions, sizes, strict=True):
        yield TracedRequest(arrived_ns, client, bucket, words[at], operation, size, ttl_s)


def _operation(command: Command, words: list[bytes]) -> str:
    """The word of a command in a trace; empty for a command that neither reads nor writes."""
    if command.name == "set" and len(words) > 3:
        if set_is_blind(words):
            return "set"
        return "add" if b"nx" in (word.lower() for word in words[3:]) else "replace"
    if command.name == "sadik.put" and not words[2]:
        return "put"
    usual = "replace" if "write" in command.flags else "get" if "readonly" in command.flags else ""
    return _OPERATIONS.get(command.name, usual)


def _ttl_s(words: Sequence[bytes]) -> int:
    """The time to live, rounded up. ``words`` are the command's name, its second argument and its options."""
    for at in range(len(words) - 1):
        unit_ms = _UNITS_MS.get(words[at].lower()) if at != 1 else None
        if unit_ms and len(words[at + 1]) < 19 and words[at + 1].isdigit():
            return -(-int(words[at + 1]) * unit_ms // 1000)
    return 0
