"""Many writes that no connection has sent: as one batch, up to the first that fails."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from sadik.api.resp.batching.bulk import find_refused
from sadik.commands.core.session import Session
from sadik.commands.core.values import Failure
from tests.api.resp_node import World, configuration, running


def run(story: Callable[[World, Session], Awaitable[None]], **limits: int) -> None:
    async def main() -> None:
        async with running(configuration(resp=limits)) as world:
            await story(world, Session(0, "", "", 0, authenticated=True, bucket=b"imports"))

    asyncio.run(main())


def test_writes_of_all_kinds_are_done_in_order() -> None:
    """Plain ones and others, more than one batch takes."""

    async def scenario(world: World, session: Session) -> None:
        commands = [[b"SET", b"k%d" % number, b"1"] for number in range(20)]
        commands += [[b"APPEND", b"k0", b"2"], [b"SET", b"k1", b"3"], [b"INCR", b"k0"], [b"SADD", b"s", b"m"]]
        assert await find_refused(world.server, session, commands) is None
        found = await world.server.run(b"imports", [[b"MGET", b"k0", b"k1", b"k19"], [b"SCARD", b"s"]])
        assert found == [[b"13", b"3", b"1"], 1]

    run(scenario, batch_operations_max=7)


def test_first_failure_is_named_by_its_number() -> None:
    async def scenario(world: World, session: Session) -> None:
        before = [[b"SET", b"k%d" % number, b"x"] for number in range(10)]
        for wrong in (
            [b"INCR", b"k3"],
            [b"SADD", b"k3", b"m"],
            [b"NOSUCH"],
            [b"SET", b"k", b"v", b"EX", b"0"],
        ):
            found = await find_refused(world.server, session, [*before, wrong, [b"SET", b"later", b"1"]])
            assert found is not None
            assert (found[0], type(found[1])) == (10, Failure), wrong

    run(scenario)


def test_no_writes_are_no_failure() -> None:
    async def scenario(world: World, session: Session) -> None:
        assert await find_refused(world.server, session, []) is None

    run(scenario)
