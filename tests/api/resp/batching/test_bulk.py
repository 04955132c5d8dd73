"""Bulk writes that come from no connection: they run as one batch, up to the first failure."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from sadik.api.resp.batching.bulk import find_refused
from sadik.commands.core.session import Session
from sadik.commands.core.values import Failure
from tests.api.resp_node import World, configuration, running


def run(scenario: Callable[[World, Session], Awaitable[None]], **limits: int) -> None:
    async def main() -> None:
        async with running(configuration(resp=limits)) as world:
            await scenario(world, Session(0, "", "", 0, authenticated=True, bucket=b"imports"))

    asyncio.run(main())


def test_writes_of_all_kinds_are_applied_in_order() -> None:
    """Simple SETs and other commands, more than fit in one batch."""

    async def scenario(world: World, session: Session) -> None:
        commands = [[b"SET", b"k%d" % number, b"1"] for number in range(20)]
        commands += [[b"APPEND", b"k0", b"2"], [b"SET", b"k1", b"3"], [b"INCR", b"k0"], [b"SADD", b"s", b"m"]]
        assert await find_refused(world.server, session, commands) is None
        replies = await world.server.run(b"imports", [[b"MGET", b"k0", b"k1", b"k19"], [b"SCARD", b"s"]])
        assert replies == [[b"13", b"3", b"1"], 1]

    run(scenario, batch_operations_max=7)


def test_first_failure_is_reported_with_its_index() -> None:
    async def scenario(world: World, session: Session) -> None:
        before = [[b"SET", b"k%d" % number, b"x"] for number in range(10)]
        for wrong in (
            [b"INCR", b"k3"],
            [b"SADD", b"k3", b"m"],
            [b"NOSUCH"],
            [b"SET", b"k", b"v", b"EX", b"0"],
        ):
            refused = await find_refused(world.server, session, [*before, wrong, [b"SET", b"later", b"1"]])
            assert refused is not None
            assert (refused[0], type(refused[1])) == (10, Failure), wrong

    run(scenario)


def test_empty_list_of_writes_succeeds() -> None:
    async def scenario(world: World, session: Session) -> None:
        assert await find_refused(world.server, session, []) is None

    run(scenario)
