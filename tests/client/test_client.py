"""Constructing and opening a client, and the event loop that it is bound to."""

from __future__ import annotations

import asyncio
import threading

import pytest

from sadik.client import Client, Limits
from sadik.errors import InvalidRequest
from tests.client.fake_nodes import KEY, FakeNode, client, nothing, running_in_thread, turns, until


def test_unopened_client_and_invalid_arguments_are_refused():

    async def scenario() -> None:
        with pytest.raises(InvalidRequest, match="not open"):
            await Client(["127.0.0.1:1"]).get(KEY)

    asyncio.run(scenario())
    for addresses in ([], ["nonsense"], "127.0.0.1:7379"):
        with pytest.raises(InvalidRequest):
            Client(addresses)
    for bucket in ("", "x" * 256):
        with pytest.raises(InvalidRequest):
            Client(["127.0.0.1:1"], bucket=bucket)
    with pytest.raises(InvalidRequest, match="timeout_ms"):
        Limits(timeout_ms=0)


def test_second_of_two_concurrent_opens_is_refused():
    """Otherwise the connections and the refresh task of the first would leak."""

    async def scenario() -> None:
        async with FakeNode(nothing) as node:
            session = client(node)
            opened = await asyncio.gather(session.open(), session.open(), return_exceptions=True)
            await session.put(b"key", b"x")
            await session.close()
            await turns()
            tasks = [t.get_coro().__name__ for t in asyncio.all_tasks() if t is not asyncio.current_task()]
            assert "_keep_fresh" not in tasks
            await until(lambda: node.connections == 0)
            assert [type(result) for result in opened if isinstance(result, Exception)] == [InvalidRequest]

    asyncio.run(scenario())


def test_client_belongs_to_one_event_loop():
    """Regression: a call from another loop raised RuntimeError, sometimes after the request was sent.

    The connections belong to the loop that opened the client. Now the call is refused, with the reason,
    before anything is sent.
    """
    node = FakeNode(nothing)
    with running_in_thread(node):
        client_loop = asyncio.new_event_loop()
        thread = threading.Thread(target=client_loop.run_forever)
        thread.start()
        session = client(node)

        def run_in_client_loop(work):
            return asyncio.run_coroutine_threadsafe(work, client_loop).result(20)

        run_in_client_loop(session.open())
        run_in_client_loop(session.put(KEY, b"1"))
        calls = (
            lambda: session.put(KEY, b"2"),
            lambda: session.session().get(KEY),
            session.open,
            session.close,
        )
        for call in calls:
            with pytest.raises(InvalidRequest, match="open in another event loop"):
                asyncio.run(call())
        run_in_client_loop(session.put(KEY, b"3"))
        run_in_client_loop(session.close())
        client_loop.call_soon_threadsafe(client_loop.stop)
        thread.join()
        client_loop.close()
        assert [command[3] for command in node.commands] == [b"1", b"3"]


def test_client_whose_event_loop_has_ended_says_so_and_opens_again():
    """A program that calls ``asyncio.run`` for each step."""
    node = FakeNode(nothing)
    with running_in_thread(node):
        session = client(node)
        asyncio.run(session.open())
        with pytest.raises(InvalidRequest, match="the event loop that it was opened in has ended"):
            asyncio.run(session.put(KEY, b"1"))
        asyncio.run(session.close())

        async def scenario() -> None:
            async with session:
                await session.put(KEY, b"2")

        asyncio.run(scenario())
        asyncio.run(scenario())
        assert [command[3] for command in node.commands] == [b"2", b"2"]
