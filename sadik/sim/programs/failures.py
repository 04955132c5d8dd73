"""Finds the failures of a simulated program that raise no error in its story, and explains timeouts.

Three kinds of errors are told apart. An *assertion* fails the run wherever it was lost. An error that *faults
can cause* is excused if its program had no chance to retrieve it. Any other error is *unexpected*, and must
be retrieved.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import sysconfig
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from traceback import walk_tb
from types import FrameType
from typing import Any, Final

import aiohttp
from aiohttp.http import HttpProcessingError

import sadik
from sadik.errors import StorageError, Unavailable
from sadik.sim.runtime.loop import VirtualLoop, process_of

_LIBRARIES: Final = (
    *(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib")),
    f"{Path(sadik.__file__).parent}/",
)
_PACKAGES_OF_NODES: Final = ("sadik", "asyncio", "contextlib")
_TASKS_SHOWN: Final = 20
_OF_FAULTS: Final = (
    *(Unavailable, StorageError),
    *(ConnectionError, TimeoutError, asyncio.IncompleteReadError, aiohttp.ClientError, HttpProcessingError),
)


def leaves(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an error itself, or all errors in its nested groups."""
    if isinstance(error, BaseExceptionGroup):
        for member in error.exceptions:
            yield from leaves(member)
    elif error is not None:
        yield error


def assertion_in(error: BaseException | None) -> AssertionError | None:
    return next((leaf for leaf in leaves(error) if isinstance(leaf, AssertionError)), None)


def can_faults_cause(error: BaseException | None) -> bool:
    return all(isinstance(leaf, _OF_FAULTS) for leaf in leaves(error))


def is_clean_exit(error: BaseException | None) -> bool:
    return isinstance(error, SystemExit) and not error.code


def is_unexpected(error: BaseException) -> bool:
    """Return True if faults cannot cause an error, and its traceback has a frame outside the nodes' code.

    The traceback matters because a node raises and handles errors of many classes in its own tasks.
    """
    modules = (frame.f_globals.get("__name__", "") for frame, _ in walk_tb(error.__traceback__))
    is_outside_node = any(
        module.startswith(f"{__package__}.") or module.partition(".")[0] not in _PACKAGES_OF_NODES
        for module in modules
    )
    return isinstance(error, Exception) and is_outside_node and not can_faults_cause(error)


def finished_gather(caller: FrameType) -> asyncio.Future[Any] | None:
    """If a frame is the callback of a ``gather`` that has ended and drops errors, return its future."""
    outer = caller.f_locals.get("outer") if caller.f_globals is vars(asyncio.tasks) else None
    return outer if outer is not None and outer.done() else None


@contextmanager
def tracking_objects() -> Iterator[Callable[[], list[Any]]]:
    """Yield a function that lists the objects created within the block, and possibly older ones.

    This stops the garbage collector, whose finalizers would also run at other moments in each run.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    collections = gc.get_stats()
    try:
        # Objects stay in the youngest generation, unless the program calls ``gc.collect``.
        yield lambda: gc.get_objects(0 if gc.get_stats() == collections else None)
    finally:
        if was_enabled:
            gc.enable()


def asyncio_objects(loop: VirtualLoop, objects: list[Any]) -> list[Any]:
    """Select the objects of a loop that can hold an error."""
    kinds = asyncio.Future, asyncio.StreamReaderProtocol, asyncio.TaskGroup
    found = (thing for thing in objects if issubclass(type(thing), kinds))
    return [thing for thing in found if getattr(thing, "_loop", None) is loop]


def held_by_groups(found: list[Any]) -> Iterator[BaseException]:
    """Yield the errors that each ``TaskGroup`` holds until all its tasks have ended."""
    for thing in found:
        if isinstance(thing, asyncio.TaskGroup):
            yield from vars(thing).get("_errors") or ()


def unretrieved(loop: VirtualLoop, found: list[Any]) -> list[tuple[float, BaseException]]:
    """Take the errors of tasks and futures that nobody has retrieved, with their loop times, oldest first.

    asyncio reports such an error only when its future is destroyed, which a reference prevents.
    """
    # A stream keeps the error of its connection in a future for ``wait_closed``, which is optional.
    optional = {id(getattr(thing, "_closed", None)) for thing in found}
    awaited = {*_awaited_together(loop, found)}
    held = map(assertion_in, held_by_groups(found))
    failed: list[tuple[float, BaseException]] = [(loop.now_s, assertion) for assertion in held if assertion]
    for thing in found:
        # asyncio clears this flag when the error is retrieved.
        if getattr(thing, "_log_traceback", False) and id(thing) not in optional:
            was_killed = isinstance(thing, asyncio.Task) and not process_of(thing).alive
            had_no_chance = was_killed or thing in awaited
            if not (is_clean_exit(error := thing.exception()) or (can_faults_cause(error) and had_no_chance)):
                failed.append((min(getattr(thing, "ended_s", loop.now_s), loop.now_s), error))
    return sorted(failed, key=lambda failure: failure[0])


def _awaited_together(loop: VirtualLoop, futures: list[Any]) -> Iterator[asyncio.Future[Any]]:
    """Yield the futures of each ``gather`` and ``wait`` that still waits for some of them."""
    for future in futures:
        if hasattr(future, "_children") and not future.done():
            yield from future._children
    for task in asyncio.tasks.all_tasks(loop):
        for frame in frames_of(task):
            if frame.f_code is asyncio.wait.__code__:
                yield from frame.f_locals["fs"]


@contextmanager
def reporting_logged_assertions(fail: Callable[[BaseException], None]) -> Iterator[None]:
    """Report each ``AssertionError`` that is logged. Most servers only log the error of a handler."""
    make_record = logging.getLogRecordFactory()

    def make_and_check(*arguments: Any, **named: Any) -> logging.LogRecord:
        record = make_record(*arguments, **named)
        if isinstance(record.exc_info, tuple) and (error := assertion_in(record.exc_info[1])):
            error.add_note("the program has logged this assertion, which fails the run even if it was caught")
            fail(error)
        return record

    logging.setLogRecordFactory(make_and_check)
    try:
        yield
    finally:
        logging.setLogRecordFactory(make_record)


def waiting_tasks(loop: VirtualLoop) -> list[str]:
    """One line for each place in the program's own code at which tasks wait."""
    places: Counter[str] = Counter()
    for task in asyncio.tasks.all_tasks(loop):
        frames = [frame for frame in frames_of(task) if not frame.f_code.co_filename.startswith(_LIBRARIES)]
        if frames:
            process = process_of(task)
            machine = "the story" if process is loop.harness else process.name.rpartition(".")[0]
            calls = (
                f"{frame.f_code.co_name} ({frame.f_code.co_filename}:{frame.f_lineno})" for frame in frames
            )
            places[f"{machine}{' (paused)' if process.paused else ''}: {' > '.join(calls)}"] += 1
    lines = [place if tasks == 1 else f"{place}, {tasks} tasks" for place, tasks in sorted(places.items())]
    return lines if len(lines) <= _TASKS_SHOWN else [*lines[:_TASKS_SHOWN], "..."]


def frames_of(task: asyncio.Task[Any]) -> Iterator[FrameType]:
    """The frames of a task's coroutines, outermost first. ``Task.get_stack`` has only that one."""
    coroutine: object = task.get_coro()
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame
        coroutine = getattr(coroutine, "cr_await", None)
