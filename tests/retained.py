"""Measures the memory that requests leave behind while Python's cycle collector is off.

The collector counts objects and not bytes, so a few cycles with large values can fill a node before it runs.
"""

from __future__ import annotations

import gc
import tracemalloc
from collections.abc import Awaitable, Callable

PAYLOAD = b"x" * (128 << 10)


async def retained_payloads(request: Callable[[], Awaitable[object]], *, may_store: bool = False) -> int:
    """The number of copies of ``PAYLOAD`` that repetitions of a request leave in memory.

    Args:
        may_store: The request may store its value, so only unreachable memory counts.
    """
    gc.collect(0)
    gc.disable()
    tracemalloc.start()
    try:
        # The first run fills buffers that later runs reuse.
        await request()
        growth = await _growth(request)
        if growth >= len(PAYLOAD) and not may_store:
            # A table of the interpreter may have grown. A leak shows in every run.
            growth = min(growth, await _growth(request))
        before, _ = tracemalloc.get_traced_memory()
        gc.collect(0)
        unreachable = before - tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
        gc.enable()
    return max(0, unreachable, 0 if may_store else growth) // len(PAYLOAD)


async def _growth(request: Callable[[], Awaitable[object]]) -> int:
    before, _ = tracemalloc.get_traced_memory()
    await request()
    return tracemalloc.get_traced_memory()[0] - before


async def raises(kind: type[Exception], call: Awaitable[object]) -> None:
    """Await a call that must fail. Unlike ``pytest.raises``, this keeps no reference to the error."""
    try:
        await call
    except kind:
        return
    raise AssertionError(f"no {kind.__name__} was raised")
