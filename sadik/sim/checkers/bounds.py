"""L1: queues, tasks and other resources stay within their limits."""

from __future__ import annotations

from sadik.sim.checkers.oracle import Oracle, Violation
from sadik.sim.history import Bound


def limits_hold(oracle: Oracle) -> list[Violation]:
    """L1: no quantity that was watched (queues, tasks, open files, log lines) was ever above its limit.

    Only recorded quantities are checked. A harness of real processes records memory and file descriptors
    itself.
    """
    return [Violation("L1", _describe(bound)) for bound in oracle.history.bounds if bound.value > bound.limit]


def _describe(bound: Bound) -> str:
    what = f"{bound.name} of {bound.node}" if bound.node else bound.name
    return f"{what} reached {bound.value:g}, the limit is {bound.limit:g}"
