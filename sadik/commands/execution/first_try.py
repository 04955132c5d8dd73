"""Tries a blocking command's non-blocking handler first, so that it needs a task only if it must wait.

``Executor`` calls ``try_first``. It installs a ``Job.then`` callback, which inspects the handler's reply and
returns ``NOT_RUN`` to fall back to the task.

This module is compiled (``first_try.pxd``).
"""

from __future__ import annotations

from functools import partial

from sadik.commands.core.error_replies import UNKNOWN
from sadik.commands.core.job import Job
from sadik.commands.core.session import Session
from sadik.commands.core.values import NOT_RUN, Failure, NoArray, Reply
from sadik.commands.handlers.waiting import BlockedClients, poll_disconnect
from sadik.errors import Unavailable
from sadik.kernels import typed


def try_first(waiting: BlockedClients, session: Session, job: Job) -> None:
    """Make a blocking job run its handler first, unless other clients already wait for its list."""
    if job.command.kind != typed.LIST:
        job.is_awaited, job.then = False, _wait_if_null
    elif not waiting.is_list_awaited(session.bucket, job.keys):
        job.is_awaited, job.then = False, partial(_after_list_pop, session)


def _wait_if_null(job: Job, reply: Reply) -> Reply:
    """Pass on the reply of a pop, or fall back to the task if the pop found nothing."""
    job.has_tried = reply is None or isinstance(reply, NoArray)
    return NOT_RUN if job.has_tried else reply


def _after_list_pop(session: Session, job: Job, reply: Reply) -> Reply:
    """Like ``_wait_if_null``, but the task also retries a rejected pop and undoes one for a lost client."""
    if isinstance(reply, list):
        poll_disconnect(session)
        if not session.is_lost:
            return reply
        job.undelivered_reply = reply
        return NOT_RUN
    if isinstance(reply, Failure) and is_worth_repeating(reply.value):
        return NOT_RUN
    return _wait_if_null(job, reply)


def is_worth_repeating(error: str) -> bool:
    """Return True if an error says that a node is unavailable, and that nothing was done."""
    return error.startswith(Unavailable.code) and UNKNOWN not in error
