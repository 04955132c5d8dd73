"""Runs a story once, decides whether it has failed, and shrinks the random faults of a failure.

The *story* is the user's coroutine function. It gets a ``World``, opens nodes, and injects faults.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import shlex
import traceback
import warnings
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, cast

from sadik.arguments import several
from sadik.errors import InvalidRequest
from sadik.plurals import counted
from sadik.sim.nodes.cluster import without_logs
from sadik.sim.profiles.shrink import Shrinker
from sadik.sim.programs import failures
from sadik.sim.programs.interpreter import simulated_interpreter
from sadik.sim.programs.loop import ProgramLoop, warn_of_no_effect
from sadik.sim.programs.patches import patched_libraries
from sadik.sim.programs.world import RTT_MS, World, non_negative
from sadik.sim.records.recording import encode_run
from sadik.sim.runtime.loop import START_S, SimulationError, run
from sadik.sim.runtime.outside import true_ms

_Story = Callable[[World], Awaitable[Any]]
_Labels = tuple[str, ...]

_SHRINKING_RUNS_MAX: Final = 100
_FAILURE_CHARACTERS_MAX: Final = 300


@dataclass(slots=True)
class _Outcome:
    """The end of one run. ``failed_s`` is the loop time of its error."""

    world: World
    result: Any = None
    error: BaseException | None = None
    failed_s: float = 0.0


def simulate[Result](
    story: Callable[[World], Awaitable[Result]],
    *,
    seed: int = 1,
    rtt_ms: float = RTT_MS,
    timeout_s: float = 600,
    record: str | os.PathLike[str] | None = None,
    shrink: bool = False,
    only_faults: Iterable[str] | None = None,
) -> Result:
    """Run ``await story(world)`` in virtual time, and return its result. A seed always gives the same run.

    Args:
        rtt_ms: The round-trip time between any two sites.
        timeout_s: The limit of virtual time.
        record: The run file to write, also after a failure.
        shrink: After a failure, repeat the story with fewer random faults, and report the smallest failure.
        only_faults: The labels of the random faults that may strike, as a shrunk failure names them.
    Raises:
        SimulationError: The program has used a thread or a real socket, or has not ended in time.
        Exception: The first error of the story, of a program, or of a task that is never awaited. It has the
            attribute ``sadik_history``.
    """
    if inspect.iscoroutine(story):
        story.close()
    if not callable(story):
        raise InvalidRequest(
            "simulate takes an async function that receives the world: pass story, not story()"
        )
    if type(seed) is not int:
        raise InvalidRequest(f"seed must be an integer, not {seed!r}")
    run_with = partial(
        _run_once, story, seed, non_negative("rtt_ms", rtt_ms), non_negative("timeout_s", timeout_s)
    )
    if record is not None:
        # A path that cannot be written must not hide the error of the run.
        Path(record).touch()
    outcome = run_with(None if only_faults is None else tuple(several(only_faults, "only_faults")))
    if shrink and isinstance(outcome.error, Exception | SimulationError) and outcome.world._selection.struck:
        outcome = _shrunk(outcome, run_with)
    world, error = outcome.world, outcome.error
    if record is not None:
        Path(record).write_bytes(encode_run(world.history))
    if error is None:
        for what, reason in world._arguments_without_effect():
            warn_of_no_effect(what, reason)
        for pending in world._loop.errors_in_cleanup[:1]:
            warnings.warn(
                f"the run with seed={seed} may have failed: a task was still cleaning up after this error "
                f"when its process or the story ended\n{''.join(traceback.format_exception(pending))}",
                stacklevel=2,
            )
        return cast("Result", outcome.result)
    error.sadik_history = world.history  # type: ignore[attr-defined]
    title = world.history.setup.title
    error.add_note(f"in the simulation of {title} with seed={seed}, after {outcome.failed_s - START_S:.3f} s")
    if record is not None:
        error.add_note(f"timeline: sadik sim view {shlex.quote(os.fspath(record))}")
    raise error


def _run_once(story: _Story, seed: int, rtt_ms: float, timeout_s: float, only: _Labels | None) -> _Outcome:
    outcome = _Outcome(world := World(seed, rtt_ms))
    loop, setup = world._loop, world.history.setup
    setup.title = getattr(story.func if isinstance(story, partial) else story, "__name__", "story")
    world._selection.only = only
    try:
        with (
            world._nodes.leftovers,
            without_logs(),
            patched_libraries(loop),
            failures.reporting_logged_assertions(loop.fail),
            failures.tracking_objects() as new_objects,
            simulated_interpreter(seed, loop.time, world._wall_ns),
        ):
            run(_supervise(story, outcome, timeout_s, new_objects), lambda: loop)
    except BaseException as error:  # noqa: BLE001  ``simulate`` raises it.
        outcome.error, outcome.failed_s = error, loop.now_s
    if outcome.error is None and loop.failed.done():
        # The end of the run has found an assertion in an abandoned task.
        outcome.error, outcome.failed_s = loop.failed.result(), loop.now_s
    world._nodes.journal.finish()
    if outcome.error is not None:
        setup.failure = f"{type(outcome.error).__name__}: {outcome.error}"[:_FAILURE_CHARACTERS_MAX]
        setup.failed_ms = true_ms(loop, outcome.failed_s)
    return outcome


async def _supervise(
    story: _Story, outcome: _Outcome, timeout_s: float, new_objects: Callable[[], list[Any]]
) -> None:
    """Wait for the story's end, the first error or the timeout, and fill in the outcome."""
    loop: ProgramLoop = outcome.world._loop

    async def tell() -> Any:
        return await story(outcome.world)

    loop.supervisor, task = asyncio.current_task(), loop.spawn(loop.harness, tell())
    ends: list[asyncio.Future[Any]] = [task, loop.failed]
    await asyncio.wait(ends, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
    raised = task.exception() if task.done() else None
    if task.done() and raised is None and not loop.failed.done():
        # A program that the story has just started has not run yet.
        await loop.finish_instant()
    found = failures.asyncio_objects(loop, new_objects())
    unretrieved = failures.unretrieved(loop, found)
    loop.errors_in_cleanup += filter(failures.is_unexpected, failures.held_by_groups(found))
    if error := (loop.failed.result() if loop.failed.done() else raised):
        outcome.error, outcome.failed_s = error, loop.now_s
        # A task that has failed earlier may be the cause.
        for failed_s, other in unretrieved[:1]:
            if other is not error:
                error.add_note(
                    f"a task failed after {failed_s - START_S:.3f} s, and nobody awaited it: {other!r}"
                )
    elif unretrieved:
        outcome.failed_s, outcome.error = unretrieved[0]
        outcome.error.add_note("no code has retrieved this error from its task or future")
    elif task.done():
        outcome.result = task.result()
    else:
        problem = f"the story did not finish within timeout_s={timeout_s:g} of virtual time. Tasks wait at:"
        raise SimulationError("\n  ".join([problem, *failures.waiting_tasks(loop)]))


class _FaultShrinker(Shrinker[_Labels, _Outcome]):
    """Leaves out random faults, while the same kind of error is raised at the same line."""

    def _broken(self, result: _Outcome) -> list[str]:
        if isinstance(result.error, KeyboardInterrupt):
            raise result.error
        return sorted(map(_signature, failures.leaves(result.error)))

    def _reduce(self) -> None:
        # The faults after the failure have not struck, and need no run of their own.
        self.plan = tuple(self.result.world._selection.struck)
        # A fault also shifts the timing of later events, so one alone may fail where no larger subset does.
        if len(self.plan) == 1 or not any(self._fails((label,)) for label in reversed(self.plan)):
            self._leave_out(self.plan, lambda left: left)


def _signature(error: BaseException) -> str:
    """The class of an error, and the line that has raised it."""
    places = [f"{frame.f_code.co_filename}:{line}" for frame, line in traceback.walk_tb(error.__traceback__)]
    return f"{type(error)} {places[-1:]}"


def _shrunk(outcome: _Outcome, run_with: Callable[[_Labels], _Outcome]) -> _Outcome:
    """The failure with the fewest random faults. Its error gets a note that lists them."""
    assert outcome.error is not None
    labels = tuple(outcome.world._selection.struck)
    with warnings.catch_warnings(action="ignore"):
        shrinker = _FaultShrinker(labels, runs_max=_SHRINKING_RUNS_MAX, run=run_with)
        if shrinker._broken(shrinker.result) != shrinker._broken(outcome):
            outcome.error.add_note(
                "not shrunk, because a second run ended differently: is state kept between runs?"
            )
            return outcome
        shrinker.shrink()
    error, struck = shrinker.result.error, shrinker.result.world._selection.struck
    assert error is not None
    error.add_note(f"shrunk from {counted(len(labels), 'random fault')} to only_faults={[*struck]}")
    for label, description in struck.items():
        error.add_note(f"  {label}: {description}")
    return shrinker.result
