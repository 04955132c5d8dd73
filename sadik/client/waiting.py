"""Blocking wrappers for coroutines, which run on an event loop in a background thread."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

from sadik.errors import InvalidRequest

_Result = TypeVar("_Result")
_Arguments = ParamSpec("_Arguments")


class Waiting:
    """The base of blocking wrappers. ``twin`` is the asynchronous object, which lives in ``thread``."""

    def __init__(self, twin: Any, thread: LoopThread) -> None:
        self._wrapped = twin
        self._thread = thread


def waits(
    call: Callable[Concatenate[Any, _Arguments], Coroutine[Any, Any, _Result]],
) -> Callable[Concatenate[Any, _Arguments], _Result]:
    """Turn a coroutine method into a blocking method of its wrapper."""

    @wraps(call)
    def wait(waiting: Waiting, /, *arguments: _Arguments.args, **named: _Arguments.kwargs) -> _Result:
        return waiting._thread.run(call(waiting._wrapped, *arguments, **named))

    return wait


class LoopThread:
    """An event loop in a thread of its own."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        """Held while work is submitted, so that none is submitted to a loop that has ended."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._process = 0

    @property
    def is_running(self) -> bool:
        return self._loop is not None and self._process == os.getpid()

    def start(self) -> None:
        self._check_process()
        with self._lock:
            if self._loop is not None:
                raise InvalidRequest("the client is already open")
            self._process = os.getpid()
            self._loop = asyncio.new_event_loop()
            self._thread = threading.Thread(target=self._loop.run_forever, name="sadik-client", daemon=True)
            self._thread.start()

    def stop(self) -> None:
        with self._lock:
            loop, thread = self._loop, self._thread
            self._loop = self._thread = None
        if loop is None or thread is None:
            return
        # Calls of other threads have their results, but may need one more turn to return them.
        asyncio.run_coroutine_threadsafe(_wait_for_other_tasks(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()

    def run(self, work: Coroutine[Any, Any, _Result]) -> _Result:
        """Run ``work`` on the loop, and return its result. An interrupt of the caller cancels it."""
        try:
            self._check_process()
        except InvalidRequest:
            work.close()
            raise
        # A bare lock costs much less than the two chained futures of run_coroutine_threadsafe.
        ended = threading.Lock()
        ended.acquire()
        started: list[asyncio.Task[_Result]] = []

        def start() -> None:
            started.append(loop.create_task(work))
            started[0].add_done_callback(lambda _: ended.release())

        with self._lock:
            if self._loop is None:
                work.close()
                raise InvalidRequest("the client is not open; use `with` or call open()")
            loop = self._loop
            loop.call_soon_threadsafe(start)
        try:
            ended.acquire()
        except BaseException:
            # The loop may have been closed since.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(lambda: started[0].cancel())
            raise
        return started.pop().result()

    def _check_process(self) -> None:
        # This check must precede the lock. At the fork, a thread of the parent may have held it.
        if self._loop is not None and self._process != os.getpid():
            raise InvalidRequest("the client was opened before a fork; create a new client in this process")


async def _wait_for_other_tasks() -> None:
    """Let every other task of the loop end."""
    own = asyncio.current_task()
    others = [task for task in asyncio.all_tasks() if task is not own]
    if others:
        await asyncio.wait(others)
