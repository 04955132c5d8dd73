"""Adapts the functions of asyncio and aiohttp that bypass the event loop, or assume a single machine."""

from __future__ import annotations

import asyncio
from asyncio import as_completed
from collections.abc import Awaitable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import aiohttp

from sadik.sim.programs.failures import can_faults_cause
from sadik.sim.programs.loop import ProgramLoop
from sadik.sim.programs.network import SimulatedSocket


@contextmanager
def patched_libraries(loop: ProgramLoop) -> Iterator[None]:
    def all_tasks(of: asyncio.AbstractEventLoop | None = None) -> set[asyncio.Task[Any]]:
        """A program that cancels all tasks means only those of its machine."""
        is_simulated = (of or asyncio.get_running_loop()) is loop
        return loop.own_tasks() if is_simulated else asyncio.tasks.all_tasks(of)

    def on_handler_error(handler: object, *message: object, exc_info: Any = None) -> None:
        # A correct handler may leave the error of a fault to aiohttp, which answers with status 500.
        if not can_faults_cause(exc_info):
            loop.fail(exc_info)

    with (
        patch("asyncio.all_tasks", lambda loop=None: all_tasks(loop)),
        patch("asyncio.as_completed", _as_completed_in_order),
        patch("aiohappyeyeballs.start_connection", _start_connection),
        patch("aiohttp.connector.DefaultResolver", aiohttp.ThreadedResolver),
        patch("aiohttp.web.RequestHandler.log_exception", on_handler_error),
    ):
        yield


def _as_completed_in_order(fs: Iterable[Awaitable[Any]], **options: Any) -> Any:
    """asyncio starts the coroutines in the order of their addresses, which differs from run to run."""
    return as_completed([asyncio.ensure_future(work) for work in dict.fromkeys(fs)], **options)


async def _start_connection(addr_infos: Sequence[Any], **options: Any) -> SimulatedSocket:
    """aiohttp's client would connect a real socket here. ``create_connection`` connects this one."""
    return SimulatedSocket(("", 0), addr_infos[0][-1][:2])
