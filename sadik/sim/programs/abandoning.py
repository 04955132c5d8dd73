"""Helps to end the tasks that still wait after a run, and to tell whether they had caught their errors."""

from __future__ import annotations

import ast
import inspect
import linecache
import sys
import threading
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from types import CodeType, FrameType
from typing import Final

from sadik.sim.runtime.loop import Abandoned

_TOOL_IDS: Final = (3, 4, 5, 2, 1, 0)
"""The IDs of ``sys.monitoring``. No kind of tool claims the first two."""
_ITERATIONS_MAX: Final = 10_000
_ASYNC_FLAGS: Final = inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


@contextmanager
def breaking_endless_loops() -> Iterator[None]:
    """Raise ``Abandoned`` at each backward jump of an async function that has already made too many.

    A retry loop would otherwise catch every attempt to end its task. The jump lies outside the loop's
    ``try``, so not even a bare ``except`` catches this one.
    """
    monitoring, thread_id = sys.monitoring, threading.get_ident()
    iterations: Counter[CodeType] = Counter()

    def on_jump(code: CodeType, source: int, destination: int) -> None:
        if destination < source and code.co_flags & _ASYNC_FLAGS and threading.get_ident() == thread_id:
            iterations[code] += 1
            if iterations[code] > _ITERATIONS_MAX:
                raise Abandoned

    tool = next(tool for tool in _TOOL_IDS if monitoring.get_tool(tool) is None)
    monitoring.use_tool_id(tool, "sadik")
    try:
        monitoring.register_callback(tool, monitoring.events.JUMP, on_jump)
        monitoring.set_events(tool, monitoring.events.JUMP)
        yield
    finally:
        monitoring.free_tool_id(tool)


def waited_in_except_block(error: BaseException, lines: Mapping[FrameType, int]) -> bool:
    """Return True if the task had caught ``error``, and was waiting inside that ``except`` block.

    A block that ends with ``raise`` does not count. This function parses the source, because Python's
    exception state is the same in an ``except`` block and in a ``finally`` block.

    Args:
        lines: The line at which each frame of the task waited.
    """
    if (raised := error.__traceback__) is None or (frame := raised.tb_frame) not in lines:
        return False
    try:
        tree = ast.parse("".join(linecache.getlines(frame.f_code.co_filename, frame.f_globals)))
    except SyntaxError:
        return False
    return any(
        statement.lineno <= raised.tb_lineno < handler.lineno <= lines[frame] <= (handler.end_lineno or 0)
        and not isinstance(handler.body[-1], ast.Raise)
        for statement in ast.walk(tree)
        if isinstance(statement, ast.Try | ast.TryStar)
        for handler in statement.handlers
    )
