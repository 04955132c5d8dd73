"""Runs the requests of one connection, one after the other. They share the connection's task and context.

This replaces the loop of aiohttp's ``RequestHandler``, which makes a task, a writer and a response object for
each request. That would add a sixth to the CPU time of a get. aiohttp still parses, limits the pipeline,
closes idle connections and shuts down. Those steps and this loop share some of aiohttp's private attributes:

* ``_messages`` is the queue of parsed requests, and ``_waiter`` is set while the loop waits for one.
* ``_close`` ends the loop after the running request. ``_force_close`` means that the transport is closed.
* ``_current_request`` gets an error in its body if the connection is lost.
* While ``_request_in_progress`` is set, ``shutdown`` waits for ``_handler_waiter``.
* ``_upgraded`` means that the parser has stopped, and has set further input aside in ``_message_tail``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from aiohttp import web
from aiohttp.http import HttpProcessingError, RawRequestMessage, StreamWriter
from aiohttp.streams import StreamReader

Handler = Callable[[web.BaseRequest], Awaitable[bool]]
"""Answers a request, and returns whether its connection may take another."""


class RequestLoop(web.RequestHandler):
    """aiohttp's protocol, for a handler that writes its response itself."""

    def __init__(self, server: web.Server, handler: Handler, **options: Any) -> None:
        super().__init__(server, **options)
        self._handler = handler

    def on_failure(self, error: BaseException) -> None:
        """Answer a request that cannot be parsed, or whose handler has failed, and close the connection."""
        raise NotImplementedError

    async def start(self) -> None:
        """Handle requests until the connection closes. aiohttp runs this as a task."""
        try:
            await self._handle_all()
        except (asyncio.CancelledError, ConnectionError):
            # A cancelled task would keep its request in memory, through the error's traceback.
            self.force_close()
        except Exception as error:  # noqa: BLE001  The client gets an answer, and time to read it.
            self.on_failure(error)
        else:
            # The transport still sends what it has buffered.
            self.force_close()
        finally:
            self._waiter = None
            self._messages.clear()

    async def _handle_all(self) -> None:
        writer, task = StreamWriter(self, self._loop), asyncio.current_task()
        assert task is not None
        while not (self._force_close or self._close):
            if not self._messages:
                self._waiter = self._loop.create_future()
                await self._waiter
                self._waiter = None
            if not await self._handle(web.BaseRequest(*self._take_next(), self, writer, task, self._loop)):
                return
            self._restart_idle_timer()
            if self._messages:
                # A pipeline must not keep the other connections waiting.
                await asyncio.sleep(0)

    def _take_next(self) -> tuple[RawRequestMessage, StreamReader]:
        """The head and body of the oldest request. Raises the errors that the parser has queued."""
        head, body = self._messages.popleft()
        if not isinstance(head, RawRequestMessage):
            raise head.exc
        if self._parser is not None:
            self._parser.message_consumed()
        if self._buffer_paused and len(self._messages) <= self._msg_queue_resume_size:
            self._resume_reading_if_drained()
        return head, body

    async def _handle(self, request: web.BaseRequest) -> bool:
        """Answer a request, and skip its unread input. Returns whether the connection may take another."""
        self._current_request, self._request_in_progress, body = request, True, request.content
        try:
            keep_alive = await self._handler(request)
        finally:
            self._current_request, self._request_in_progress = None, False
            if self._handler_waiter is not None and not self._handler_waiter.done():
                self._handler_waiter.set_result(None)
        if not body.is_eof() and not self._force_close:
            await self._discard_body(body)
        if self._upgraded and not self._messages:
            self._decline_upgrade()
        return keep_alive and body.is_eof()

    async def _discard_body(self, body: StreamReader) -> None:
        """Read the rest of a body for a while. To close with unread input would lose the response."""
        with suppress(TimeoutError, HttpProcessingError, web.RequestPayloadError):
            async with asyncio.timeout(self._lingering_time):
                while not body.is_eof():
                    await body.readany()

    def _decline_upgrade(self) -> None:
        """Go on with HTTP/1.1 after a request with ``Upgrade``."""
        if self._parser is not None:
            self._parser.set_upgraded(False)
            tail, self._message_tail, self._upgraded = self._message_tail, b"", False
            self.data_received(tail)
            if self._buffer_paused and len(self._messages) < self._max_msg_queue_size:
                self._resume_reading_if_drained()

    def _restart_idle_timer(self) -> None:
        self._next_keepalive_close_time = deadline_s = self._loop.time() + self._keepalive_timeout
        if self._keepalive_handle is None and not self._force_close:
            self._keepalive_handle = self._loop.call_at(deadline_s, self._process_keepalive)
