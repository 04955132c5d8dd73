"""Delays work until the node has run all input that its clients have sent so far.

Such input may still be in a socket, or may be waiting for a turn (``batch_window.py``). Messages from other
nodes wait for neither, so without the barrier they could overtake it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

log = logging.getLogger("sadik.resp")

Work = Callable[[], object]


class InputBarrier:
    """Runs callbacks in the order in which they were added, three event loop iterations later.

    Args:
        stop_waiting: Makes a waiting turn begin in the next iteration.
    """

    def __init__(self, stop_waiting: Callable[[], None]) -> None:
        self._stop_waiting = stop_waiting
        self._call_soon = asyncio.get_running_loop().call_soon
        self._group: list[Work] = []

    def add(self, work: Work) -> None:
        if not self._group:
            self._call_soon(self._await_sockets)
        self._group.append(work)

    def _await_sockets(self) -> None:
        """Close the current group of work. The event loop reads all sockets before the next step."""
        group, self._group = self._group, []
        self._call_soon(self._await_turn, group)

    def _await_turn(self, group: list[Work]) -> None:
        self._stop_waiting()
        self._call_soon(_run, group)


def _run(group: list[Work]) -> None:
    for work in group:
        try:
            work()
        except Exception:
            # A bug must not leave other clients without their answers.
            log.exception("failed to send a deferred pub/sub message or reply")
