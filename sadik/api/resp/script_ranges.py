"""Ranges of sorted sets that are too large for a script to remove.

A script's writes are one commit, and the node serves nobody else while the script makes them. A rate limiter
whose past has grown beyond that would fail for ever. So the node removes such a range before the script, in
parts, as it does for a client's command. Then the script runs again, and finds the range empty.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from sadik.api.resp.commands.arguments import parse_integer
from sadik.api.resp.commands.call import CommandError, Session
from sadik.api.resp.error_replies import raised
from sadik.api.resp.values import Reply, plain

MEMBERS_PER_MS: Final = 40
"""Members that a script removes one by one for each millisecond of its time limit."""

Begin = Callable[[Session, Sequence[list[bytes]], Callable[[list[Reply]], None]], None]
"""``Execution.begin_parts``."""


def removed_max(script_max_ms: int) -> float:
    """The number of members that a script has the time to remove one by one."""
    return MEMBERS_PER_MS * script_max_ms


def is_repeatable(name: str, words: Sequence[bytes]) -> bool:
    """Whether a removal of a range removes nothing more if it runs a second time."""
    return name != "zremrangebyrank" or parse_integer(words[2]) >= 0 > parse_integer(words[3])


class RangeRemovals:
    """Removes ranges before their scripts. A key has one removal at a time, so others get a turn."""

    def __init__(self, begin: Begin) -> None:
        self._begin = begin
        self._running: dict[tuple[bytes, bytes], asyncio.Future[Reply]] = {}

    async def remove(self, session: Session, words: list[bytes], seconds: float) -> int:
        """Remove a range, and return the number of its members. If a removal of the same key is under way,
        wait for its end instead, and return 0.

        Raises:
            CommandError: The removal has failed, or has not ended within ``seconds``.
        """
        address = session.bucket, words[1]
        is_own = address not in self._running
        if is_own:
            self._running[address] = asyncio.get_running_loop().create_future()
        ended = self._running[address]
        if is_own:
            self._begin(session, [words], lambda replies: self._running.pop(address).set_result(replies[0]))
        await asyncio.wait([ended], timeout=seconds)
        if not ended.done():
            raise CommandError(
                "ERR the time was over before the script's range was removed; "
                "the removal goes on, and nothing else was done"
            )
        if not is_own:
            return 0
        return int(plain(raised(ended.result())))
