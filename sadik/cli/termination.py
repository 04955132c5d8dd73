"""Makes SIGTERM and SIGHUP end a command as Ctrl-C does, so that it cleans up."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from types import FrameType


@contextmanager
def interrupting_on_termination() -> Iterator[list[int]]:
    """Treat the first SIGTERM or SIGHUP as SIGINT, and yield a list that receives its number.

    Later ones are ignored, because ``timeout`` and closing terminals send two, and the second would cut the
    cleanup short. A signal that the parent has set to be ignored, as ``nohup`` does, stays ignored.
    """
    received: list[int] = []

    def on_signal(number: int, frame: FrameType | None) -> None:
        if not received:
            received.append(number)
            # asyncio and some commands have their own handler. A script's background job has none.
            handler = signal.getsignal(signal.SIGINT)
            (handler if callable(handler) else signal.default_int_handler)(signal.SIGINT, frame)

    with ExitStack() as stack:
        for number in (signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) is signal.SIG_DFL:
                # Only the main thread can set handlers.
                with suppress(ValueError):
                    stack.callback(signal.signal, number, signal.signal(number, on_signal))
        yield received
