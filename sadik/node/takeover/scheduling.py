"""Decides when a takeover step runs (``service.py``): at once, after the running one, or deferred.

A *step* recomputes this node's report and routes. Each peer's report calls for one, and may change this
node's report in turn, so a large cluster that starts would send a cubic number of messages. After a few steps
in one tick, the steps for further reports are therefore deferred, and one step then covers them all.

Invariants: steps never nest. A deferred step runs before the next message other than gossip is dispatched,
because a report must take effect before its sender's later messages (report-first rule, ``agreement.py``).
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import Final

from sadik.comms.peers import Peers

_TICK_COST_MAX: Final = 256
"""Once a tick's steps times the number of nodes exceed this, reports are coalesced to save messages."""


class _State(Enum):
    IDLE = 0
    DEFERRED = 1
    """A report has been merged, but no step has acted on it yet."""
    RUNNING = 2
    RUNNING_AND_DUE = 3
    """An input has changed during the running step, so another one follows."""


class StepScheduler:
    """Runs the steps of one node.

    Args:
        step: Gets ``replies_precede_reports`` (see ``run``).
        node_count: Returns the number of nodes, which is the cost of a step that sends a report.
    """

    def __init__(self, step: Callable[[bool], None], peers: Peers, node_count: Callable[[], int]) -> None:
        self._step, self._peers, self._node_count = step, peers, node_count
        self._state = _State.IDLE
        self._tick_cost = 0

    @property
    def is_deferred(self) -> bool:
        return self._state is _State.DEFERRED

    @property
    def is_coalescing(self) -> bool:
        """True if this tick has had so many steps that reports should be handled and sent lazily."""
        return self._tick_cost > _TICK_COST_MAX

    @property
    def _is_running(self) -> bool:
        return self._state in (_State.RUNNING, _State.RUNNING_AND_DUE)

    @property
    def _is_due(self) -> bool:
        return self._state in (_State.DEFERRED, _State.RUNNING_AND_DUE)

    def begin_tick(self) -> None:
        self._tick_cost = 0

    def defer(self) -> None:
        """Have a step run before the next messages. The owner must also run it at its next tick."""
        self._state = _State.RUNNING_AND_DUE if self._is_running else _State.DEFERRED
        self._peers.before_next_messages(self.run)

    def run(self, *, replies_precede_reports: bool = False) -> None:
        """Run a step now, or after the running one if the call comes from within a step.

        Args:
            replies_precede_reports: All queued replies arrived before the reports that no step has acted on.
                That holds for the repeated steps too, because no socket is read until this method returns.
        """
        was_running = self._is_running
        self._state = _State.RUNNING_AND_DUE
        if was_running:
            return
        try:
            while self._is_due:
                self._state = _State.RUNNING
                self._peers.before_next_messages(None)
                self._tick_cost += self._node_count()
                self._step(replies_precede_reports)
        finally:
            # A step is still due only if one has raised an exception.
            self._state = _State.DEFERRED if self._is_due else _State.IDLE
