"""Runs the nodes of ``open_node`` on simulated machines.

The *story* is the coroutine that the user passes to ``simulate``. A node that a program of ``World.start``
opens runs in that program's process. A node that the story opens gets a machine of its own, whose program
only keeps the node open. So it can crash while the story continues.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any, Final, cast

from sadik.env.awaiting import settle
from sadik.errors import Unavailable
from sadik.node.embedded_node import EmbeddedNode
from sadik.sim.programs.journal import Journal
from sadik.sim.runtime.loop import PROCESS, Abandoned
from sadik.sim.runtime.machine import Machine

Program = Callable[[], Awaitable[object]]
Opener = Callable[[], AbstractAsyncContextManager[EmbeddedNode]]

_READS: Final = ("get", "_list_page")


class ProgramMachine(Machine):
    """A machine that runs one program.

    Attributes:
        has_node: A node has been opened on it.
        program: Each start runs it. None once it has returned.
        is_ready: The run has got far enough for faults to strike it.
        ready: Has the outcome of the run's start.
        ended: Done when the run has ended, for whatever reason.
    """

    site = ""
    has_node = False
    program: Program | None = None
    is_ready = False
    ready: asyncio.Future[None]
    ended: asyncio.Future[None]

    def start(self) -> None:
        assert self.program is not None
        self._begin_run()
        self.is_ready = False
        self.ready, self.ended = self._loop.create_future(), self._loop.create_future()
        self._main = self._loop.spawn(self.process, self._run(self.program))

    def report_ready(self) -> None:
        self.is_ready = True
        settle(self.ready, None)

    async def wait_until_ready(self) -> None:
        """Raises the error of the start, or ``Unavailable`` after a crash."""
        ready = self.ready
        await asyncio.wait([ready, self.ended], return_when=asyncio.FIRST_COMPLETED)
        if not ready.done():
            raise Unavailable(f"{self.name} crashed during startup")
        ready.result()

    async def _run(self, program: Program) -> None:
        try:
            await program()
        except Abandoned:
            raise
        except BaseException as error:  # noqa: BLE001  The story gets it.
            error.add_note(f"on the simulated machine {self.name}")
            self._loop.call_exception_handler({"message": "a program has failed", "exception": error})
        self._end_run(silent=False)

    def _end_run(self, *, silent: bool, whole: bool = False) -> None:
        if self.alive:
            settle(self.ended, None)
        super()._end_run(silent=silent, whole=whole)


class SimulatedNode:
    """A proxy for an ``EmbeddedNode``. It records requests, and runs each call in the node's process."""

    _node: EmbeddedNode

    def __init__(self, machine: ProgramMachine, journal: Journal) -> None:
        self._machine, self._journal = machine, journal
        self._process, self._ended = machine.process, machine.ended

    def attach(self, node: EmbeddedNode) -> EmbeddedNode:
        """Point the proxy at the node of the machine's current run. Returns this proxy."""
        self._node, self._process, self._ended = node, self._machine.process, self._machine.ended
        return cast("EmbeddedNode", self)

    def __repr__(self) -> str:
        return f"<simulated node {self._machine.name}>"

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(object.__getattribute__(self, "_node"), name)
        if name in ("get", "put", "delete"):
            return partial(
                self._journal.record, self._machine.name, self._node, name, partial(self._call, name)
            )
        return partial(self._call, name) if inspect.iscoroutinefunction(attribute) else attribute

    def list_keys(self, **options: bytes) -> AsyncIterator[bytes]:
        return EmbeddedNode.list_keys(cast("EmbeddedNode", self), **options)

    async def _call(self, name: str, /, *arguments: Any, **options: Any) -> Any:
        if not self._process.alive:
            raise Unavailable(f"node {self._machine.name} is not running; nothing was done")
        work = getattr(self._node, name)(*arguments, **options)
        if PROCESS.get(None) is self._process:
            return await work
        task = asyncio.get_running_loop().create_task(work, context=self._process.context.copy())
        # The caller may be cancelled, paused or killed before it retrieves an error.
        task.add_done_callback(lambda _: task.cancelled() or task.exception(), context=self._process.context)
        try:
            await asyncio.wait([task, self._ended], return_when=asyncio.FIRST_COMPLETED)
        finally:
            task.cancel()
        if not task.done():
            raise Unavailable(f"node {self._machine.name} has crashed", maybe_applied=name not in _READS)
        return task.result()


class StoryNode(SimulatedNode):
    """A node that the story has opened. It is the program of its machine, and stays valid over restarts."""

    def __init__(self, machine: ProgramMachine, journal: Journal, opener: Opener) -> None:
        self._opener, self._closing = opener, asyncio.Event()
        machine.program = self._serve
        machine.start()
        super().__init__(machine, journal)

    async def _serve(self) -> None:
        machine = self._machine
        self._closing = asyncio.Event()
        try:
            async with self._opener() as node:
                self.attach(node)
                machine.on_end = lambda *_: setattr(node.readiness, "is_open", False)
                machine.report_ready()
                await self._closing.wait()
        except Exception as error:
            if machine.is_ready:
                raise
            settle(machine.ready, error)

    async def stop(self) -> None:
        """Stop the node permanently, even a frozen or crashed one. Its disk stays."""
        machine = self._machine
        if machine.program == self._serve:
            machine.program = None
            if machine.is_paused and machine.alive:
                machine.resume()
            if machine.is_ready:
                self._closing.set()
            elif machine.alive:
                machine.kill()
            self._ended = machine.ended
        await asyncio.wait([self._ended])
