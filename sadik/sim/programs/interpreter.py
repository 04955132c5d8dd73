"""Gives a simulated program virtual clocks and seeded randomness, however it has imported them.

Other threads, such as those of a Jupyter kernel, keep the real clocks and ``os.urandom``.
"""

from __future__ import annotations

import os
import random
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final

import time_machine

from sadik.sim.programs.redirection import redirected
from sadik.sim.runtime.loop import refuse

_BUILT_INS: Final[dict[str, Any]] = vars(time) | {"urandom": vars(os)["urandom"]}
"""Taken at import, because a test may have replaced the modules' attributes with mocks."""


@contextmanager
def simulated_interpreter(
    seed: int, monotonic_s: Callable[[], float], wall_ns: Callable[[], int]
) -> Iterator[None]:
    """Replace the sources of time and randomness within the block.

    Args:
        wall_ns: Returns the Unix time of the machine whose code is running.
    """
    simulating, entropy = threading.get_ident(), random.Random(f"{seed}/entropy")

    def in_this_thread(replacement: Callable[..., Any]) -> Callable[..., Any]:
        return lambda real, *given: (replacement if threading.get_ident() == simulating else real)(*given)

    def monotonic_ns() -> int:
        return int(monotonic_s() * 1e9)

    def clock_ns(clock: int) -> int:
        return wall_ns() if clock == time.CLOCK_REALTIME else monotonic_ns()

    replacements: dict[str, Callable[..., Any]] = {
        "monotonic": monotonic_s,
        "monotonic_ns": monotonic_ns,
        "perf_counter": monotonic_s,
        "perf_counter_ns": monotonic_ns,
        "clock_gettime": lambda clock: clock_ns(clock) / 1e9,
        "clock_gettime_ns": clock_ns,
        "sleep": lambda seconds: refuse("time.sleep", "use `await asyncio.sleep(...)`"),
        # ``uuid4``, ``secrets`` and ``SystemRandom`` read from it.
        "urandom": entropy.randbytes,
    }
    with ExitStack() as stack:
        # time-machine covers ``time.time``, ``datetime.now`` and the other functions of the wall clock.
        traveller: Any = stack.enter_context(time_machine.travel(0, tick=False))
        traveller.time_ns = lambda: in_this_thread(wall_ns)(time_machine.escape_hatch.time.time_ns)
        for name, replacement in replacements.items():
            if name in _BUILT_INS:
                stack.enter_context(redirected(_BUILT_INS[name], in_this_thread(replacement)))
        stack.callback(random.setstate, random.getstate())
        random.seed(f"{seed}/program")
        yield
