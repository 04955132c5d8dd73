"""Adaptive batching: decides whether the next turn starts at once or waits for more clients' requests.

A turn has a fixed cost on every node of a cluster that is much higher than the cost of one operation, so one
large turn is better than many small ones. As in Nagle's algorithm, input therefore accumulates while earlier
requests are in flight. ``Batcher`` owns the window, and reports when requests are sent and answered. A turn
waits in two phases:

1. for the replies to the requests in flight that are expected soon (``awaited``);
2. for the next requests of the clients that have just received those replies.

Slow requests never delay other clients. A turn does not wait for requests that need another site, for
requests that take longer than usual because a replica hangs, or for slow clients.

Waking up for a request costs the node more than executing it. So while a turn waits for many clients, the
node *pauses* its event loop, and then reads their input in one go. A message from another node ends the
pause.

This module is compiled (``batch_window.pxd``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable
from typing import Final

from sadik.comms.gathering import Gathering
from sadik.env.clock import Clock, monotonic_ns
from sadik.kernels import resp

_GATHER_S: Final = 0.003
"""How long a turn waits for replies, and then again for the next requests of the answered clients."""
_GATHER_MAX_S: Final = 0.02
"""The longest wait for answers, if requests usually take longer than ``_GATHER_S``."""
_IDLE_NS: Final = 10_000_000
"""Clients idle longer than this do not delay the next turn."""
_PAUSE_CLIENTS_MIN: Final = 8
"""The node pauses only while a turn waits for at least this number of clients."""
_PAUSE_MIN_NS: Final = 60_000
"""A shorter pause is not worth its timer, which Linux lets fire 50 microseconds late."""
_PAUSE_MAX_NS: Final = 300_000
"""The longest pause."""
_SKIPPED_WAITS_MAX: Final = 255
"""The most turns that skip the wait for clients. The number doubles after each wait that times out."""


class BatchWindow:
    """Gathers the input of all connections of one server.

    Args:
        turn: Starts a turn, which must call ``take`` to get the input.
        has_others: Whether requests go to other nodes, too. A node that is alone never waits.
        pause: Keeps the event loop from running for some seconds, or until another node sends something.

    Attributes:
        ready_queue: The queue of client buffers with input. Each connection attaches its buffer to it.
        arrived_ns: Monotonic time at which the first input of the next turn came.
        awaited: The in-flight requests that the next turn waits for, with their send times, oldest first.
    """

    def __init__(
        self,
        turn: Callable[[], None],
        has_others: Callable[[], bool],
        clock: Clock,
        pause: Callable[[float], None] | None = None,
    ) -> None:
        self.ready_queue = resp.ReadyQueue(self._on_first_input, self._on_all_input)
        self.arrived_ns = 0
        self._turn = turn
        self._has_others = has_others
        self._clock = clock
        # Asking for the loop costs a system call.
        self._loop = asyncio.get_running_loop()
        self._gathering, self._is_gathered = Gathering(), True
        self._waits = False
        self._until_s = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self.awaited: dict[Hashable, int] = {}
        self._average_latency_s = 0.0
        self._answered_ns = 0
        self._pause = pause
        # The estimated time between the arrivals of two clients' requests. It sets the length of a pause.
        self._client_gap_ns = 0
        # The start of the current wait, and the number of clients that it waits for. They give the next
        # sample of that estimate.
        self._sample_start_ns = self._sample_clients = 0
        self._waits_to_skip = 0
        self._waits_to_skip_next = 1

    def take(self) -> list[resp.ClientBuffer]:
        """Begin a turn, and return the client buffers with input."""
        self._waits, self._sample_clients = False, 0
        if self.ready_queue.missing:
            # Slow clients must not delay the others.
            self._waits_to_skip = self._waits_to_skip_next
            self._waits_to_skip_next = min(2 * self._waits_to_skip_next, _SKIPPED_WAITS_MAX)
        buffers = self.ready_queue.take()
        if self._is_gathered:
            # Input that is left over from an earlier turn does not count as a single sender's request.
            self._gathering.note(len(buffers) + (not self.ready_queue.is_received))
        self._is_gathered = True
        return buffers

    def stop_waiting(self) -> None:
        """Gather no more input for the next turn."""
        self._end_wait()

    def on_sent(self, requests: Hashable) -> None:
        """Record that some requests are in flight, and that their replies are expected soon."""
        self.awaited[requests] = monotonic_ns(self._clock)

    def on_answered(
        self, requests: Hashable | None, buffers: list[resp.ClientBuffer], arrived_ns: int, now_ns: int
    ) -> None:
        """Note that the requests which came at ``arrived_ns`` are answered.

        If no other requests are awaited, the next turn begins once these clients have sent their next ones.

        Args:
            requests: The argument of ``on_sent``; None for requests that no turn has waited for.
            buffers: The buffers of the clients that were answered last.
        """
        took_s = (now_ns - arrived_ns) / 1e9
        if requests is not None:
            self.awaited.pop(requests, None)
            self._average_latency_s += (min(took_s, _GATHER_MAX_S) - self._average_latency_s) / 8
        elif took_s > self._answer_wait_s():
            # These clients are out of step with the others, so the next turn does not wait for them.
            return
        if self._awaits(now_ns):
            return
        if self._waits_to_skip:
            self._waits_to_skip -= 1
        elif self._has_others():
            self._answered_ns = now_ns
            self.ready_queue.expect(buffers)
        if not self.ready_queue.missing:
            self._end_wait()
        elif self._waits:
            self._wait_for_clients(now_ns)

    def _answer_wait_s(self) -> float:
        """How long to wait for replies: about twice the usual latency. Earlier turns would be small."""
        return min(max(_GATHER_S, 2 * self._average_latency_s), _GATHER_MAX_S)

    def _awaits(self, now_ns: int) -> bool:
        """Whether replies are expected soon. Stops waiting for requests that are overdue."""
        if self.awaited and now_ns - next(reversed(self.awaited.values())) > self._answer_wait_s() * 1e9:
            self.awaited.clear()
        return bool(self.awaited)

    def _on_first_input(self) -> None:
        """Begin a turn, or gather more input for it."""
        self.arrived_ns = now_ns = monotonic_ns(self._clock)
        if self.ready_queue.missing and now_ns - self._answered_ns > _IDLE_NS:
            self.ready_queue.forget()
        if self._awaits(now_ns) and self._has_others():
            self._wait(self._answer_wait_s())
        elif self.ready_queue.missing and self._has_others():
            self._wait_for_clients(now_ns)
        elif self.ready_queue.is_received and self._gathering.is_skipped(now_ns):
            self._is_gathered = False
            self._turn()
        else:
            self._loop.call_soon(self._turn)

    def _on_all_input(self) -> None:
        """Begin the turn: every client that it waits for has sent something."""
        self._waits_to_skip_next = max(self._waits_to_skip_next // 2, 1)
        if self._sample_clients:
            gap_ns = (monotonic_ns(self._clock) - self._sample_start_ns) // self._sample_clients
            self._client_gap_ns = (
                gap_ns if gap_ns < self._client_gap_ns else (3 * self._client_gap_ns + gap_ns) // 4
            )
        self._end_wait()

    def _wait_for_clients(self, now_ns: int) -> None:
        self._wait(_GATHER_S)
        missing = self.ready_queue.missing
        if missing >= _PAUSE_CLIENTS_MIN and self._pause is not None:
            self._sample_start_ns, self._sample_clients = now_ns, missing
            if missing * self._client_gap_ns // 2 >= _PAUSE_MIN_NS:
                self._loop.call_soon(self._pause_for_clients, missing + 1)

    def _pause_for_clients(self, missing_before: int) -> None:
        """Pause until about half of the missing clients should have sent their requests.

        Does nothing if none of them sent anything during the previous pause.
        """
        missing = self.ready_queue.missing
        pause_ns = min(missing * self._client_gap_ns // 2, _PAUSE_MAX_NS)
        if self._waits and _PAUSE_CLIENTS_MIN <= missing < missing_before and pause_ns >= _PAUSE_MIN_NS:
            self._pause(pause_ns / 1e9)  # type: ignore[misc]
            self._loop.call_soon(self._pause_for_clients, missing)

    def _wait(self, seconds: float) -> None:
        """Delay the next turn by up to ``seconds`` from now."""
        loop = self._loop
        self._waits = True
        self._until_s = loop.time() + seconds
        timer = self._timer
        if timer is not None and timer.when() > self._until_s + _GATHER_S / 2:
            timer.cancel()
            timer = None
        if timer is None:
            self._timer = loop.call_later(seconds, self._on_timer)

    def _on_timer(self) -> None:
        """Begin the turn, or set the timer again. One timer serves many turns, so it may fire too early."""
        self._timer = None
        if not self._waits:
            return
        loop = self._loop
        rest_s = self._until_s - loop.time()
        # The event loop rounds timers to milliseconds, so less than half of the wait is not worth a timer.
        if rest_s > _GATHER_S / 2:
            self._timer = loop.call_later(rest_s, self._on_timer)
        else:
            self._turn()

    def _end_wait(self) -> None:
        if self._waits:
            self._waits = False
            self._loop.call_soon(self._turn)
