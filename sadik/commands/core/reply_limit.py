"""Limits the size of replies that can be much larger than the stored data.

A short request can ask for one element a million times. The handler charges each item to a ``ReplyLimit``
before it keeps the item, so the command fails before the reply is built.
"""

from __future__ import annotations

from collections.abc import Sequence

from sadik.commands.core.error_replies import UNKNOWN, refusal
from sadik.commands.core.job import Job
from sadik.commands.core.values import NOT_RUN, size_of
from sadik.errors import LimitReached


def output_limit(bytes_max: int) -> str:
    """The words by which error messages name the output limit."""
    return f"the output limit of {bytes_max} bytes (--resp-output-bytes-max)"


class ReplyLimit:
    """Counts the bytes of one reply, or of an intermediate result. The command must not have written yet.

    Args:
        bytes_max: The output limit.
        data_bytes: The memory of the collections that the command reads. It adds to the limit, because a
            client may read each collection whole.
    """

    def __init__(self, bytes_max: int, data_bytes: int = 0) -> None:
        self._bytes_max = bytes_max
        self._left = bytes_max + data_bytes

    def check(self, size: int) -> None:
        """Raise ``LimitReached`` if ``size`` more bytes would exceed the limit."""
        if size > self._left:
            raise LimitReached(f"the result exceeds {output_limit(self._bytes_max)}; nothing was done")

    def take(self, size: int) -> None:
        """Charge ``size`` bytes. Raises ``LimitReached`` if they exceed the limit."""
        self.check(size)
        self._left -= size


def fit_message(clients: Sequence[Sequence[Job]], bytes_max: int) -> None:
    """Replace replies to forwarded commands until all fit into one message of ``bytes_max``.

    Clients that have written are served first. A client that has only read may get ``NOT_RUN``, and its node
    then resends the commands. Any other reply that does not fit becomes an error.
    """
    left = bytes_max
    for jobs in sorted(clients, key=_may_run_again):
        if left < bytes_max and _may_run_again(jobs) and size_of([job.reply for job in jobs]) > left:
            for job in jobs:
                job.reply = NOT_RUN
        for job in jobs:
            if job.reply is NOT_RUN:
                continue
            if (size := size_of(job.reply)) <= left:
                left -= size
                continue
            text = (
                f"the reply exceeds the internode message limit of {bytes_max} bytes (twice "
                "--set-bytes-max); request less data per command"
            )
            job.reply = refusal(LimitReached(f"{text}; it {UNKNOWN}" if job.writes else text))


def _may_run_again(jobs: Sequence[Job]) -> bool:
    """True for reads. A script that only reads may still publish messages."""
    return not any(job.reply is not NOT_RUN and (job.writes or job.later) for job in jobs)
