"""Decides which commands a node rejects at its memory limit (``node/data/memory.py``)."""

from __future__ import annotations

from collections.abc import Sequence

from sadik.commands.core.job import Job
from sadik.node.data.memory import MemoryLimit, adds_data
from sadik.node.data.records import Record


def check_growth(job: Job, changed: Sequence[Record], memory: MemoryLimit) -> None:
    """Raise ``MemoryFull`` if memory is full and the command adds data. The caller rolls it back."""
    is_full = memory.is_full or any(record.dot_source in memory.full_terms for record in changed)
    if is_full and _grows(job, changed):
        raise memory.error()


def _grows(job: Job, changed: Sequence[Record]) -> bool:
    """Whether a command that has changed some records adds data. ``EXEC`` does if one of its commands does.

    The flag ``denyoom`` decides, as in Redis. A script is judged by its changes, so it may release a lock.
    """
    commands = [inner_job.command for inner_job in job.inner or (job,) if inner_job.command is not None]
    if any(command.grows and not command.is_script for command in commands):
        return True
    has_script = any(command.is_script for command in commands)
    return has_script and any(adds_data(record.name, record.in_engine, record.encoded) for record in changed)
