"""Gives a simulated program virtual clocks and seeded randomness, however it has imported them.

``time.sleep`` and subprocesses are refused. Other threads, such as those of a Jupyter kernel, keep the real
functions.
"""

from __future__ import annotations

import os
import random
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from types import BuiltinFunctionType
from typing import Any, Final

import time_machine

from sadik.sim.programs.redirection import redirected
from sadik.sim.runtime.loop import refuse

_BUILT_INS: Final[dict[str, Any]] = vars(os) | vars(time) | {"fork_exec": vars(subprocess).get("_fork_exec")}
"""Taken at import, because a test may have replaced the modules' attributes with mocks."""
_STARTING_PROCESSES: Final = ("fork", "fork_exec", "posix_spawn", "posix_spawnp", "system")


@contextmanager
def simulated_interpreter(
    seed: int, monotonic_s: Callable[[], float], wall_ns: Callable[[], int]
) -> Iterator[None]:
    """Replace the sources of time and randomness within the block.

    Args:
        wall_ns: Returns the Unix time of the machine whose code is running.
    """
    thread_id, entropy = threading.get_ident(), random.Random(f"{seed}/entropy")

    def dispatch(
        replacement: Callable[..., Any], real: Callable[..., Any], /, *given: Any, **named: Any
    ) -> Any:
        return (replacement if threading.get_ident() == thread_id else real)(*given, **named)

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
        **dict.fromkeys(_STARTING_PROCESSES, lambda *_, **__: refuse("a subprocess")),
    }
    with ExitStack() as stack:
        # time-machine covers ``time.time``, ``datetime.now`` and the other functions of the wall clock.
        traveller: Any = stack.enter_context(time_machine.travel(0, tick=False))
        traveller.time_ns = partial(dispatch, wall_ns, time_machine.escape_hatch.time.time_ns)
        for name, replacement in replacements.items():
            if isinstance(_BUILT_INS.get(name), BuiltinFunctionType):
                stack.enter_context(redirected(_BUILT_INS[name], partial(dispatch, replacement)))
        stack.callback(random.setstate, random.getstate())
        random.seed(f"{seed}/program")
        yield
