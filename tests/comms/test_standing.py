"""Standing requests between two nodes, in virtual time."""

from __future__ import annotations

import asyncio
from types import NoneType

from sadik.comms.endpoint import Endpoint
from sadik.comms.messages import Kind
from sadik.comms.standing import StandingRequest
from sadik.errors import InvalidRequest, Overloaded
from tests.comms.worlds import A, B, PeerPair, until
from tests.network import run


class Pair(PeerPair):
    """Node a keeps node b told of a number. Node b raises the ``errors`` first."""

    def __init__(self):
        super().__init__()
        self.wanted, self.got, self.errors, self.outcomes = 0, [], [], []
        Endpoint(self.b, Kind.FOLLOW, int, NoneType, self.take, timeout_ms=1000)
        self.standing = StandingRequest(
            self.a,
            Endpoint(self.a, Kind.FOLLOW, int, NoneType, self.take, timeout_ms=1000),
            lambda node: self.wanted,
            lambda node, request, outcome: self.outcomes.append((node, request, type(outcome))),
            at_first=0,
        )

    def take(self, sender, number):
        self.got.append(number)
        if self.errors:
            raise self.errors.pop(0)

    def want(self, *numbers):
        for self.wanted in numbers:
            self.standing.refresh()

    async def relink(self):
        self.transports[1].forget(A)
        await until(lambda: not self.a.is_up(B))
        await until(lambda: self.a.is_up(B))


async def stays(condition):
    for _ in range(20):
        await asyncio.sleep(0.1)
        assert condition()


def tell(story):
    async def main():
        two = Pair()
        await two.link()
        await story(two)
        two.standing.stop()
        for part in (two.a, two.b, *two.transports):
            await part.stop()

    run(main())


def test_a_node_gets_the_latest_request_once_and_again_on_each_link():
    async def scenario(two):
        assert two.standing.is_announced
        two.want(1, 2, 3, 3)
        await two.standing.until_announced()
        assert two.got == [1, 3]
        await two.relink()
        await two.standing.until_announced()
        assert two.got == [1, 3, 3]
        two.want(0)
        await two.standing.until_announced()
        await two.relink()
        await stays(lambda: two.got == [1, 3, 3, 0])

    tell(scenario)


def test_a_failed_call_is_repeated_after_a_pause():
    async def scenario(two):
        two.errors += [Overloaded("busy")] * 2
        two.want(1)
        await until(lambda: two.outcomes)
        two.want(1)
        assert (two.standing.is_announced, two.standing.is_calling) == (False, False)
        await two.standing.until_announced()
        assert two.outcomes == [(B, 1, Overloaded), (B, 1, Overloaded), (B, 1, NoneType)]

    tell(scenario)


def test_the_wait_for_a_node_that_fails_ends_after_the_time_of_one_call():
    async def scenario(two):
        two.errors += [Overloaded("busy")] * 100
        two.want(1)
        began_s = asyncio.get_running_loop().time()
        await two.standing.until_announced()
        assert 0.99 < asyncio.get_running_loop().time() - began_s < 1.1
        two.standing.stop()
        calls = len(two.got) + 1
        await stays(lambda: len(two.got) <= calls)

    tell(scenario)


def test_an_earlier_version_is_asked_once_on_each_link():
    async def scenario(two):
        two.errors.append(InvalidRequest("there is no such request here"))
        two.want(1)
        await two.standing.until_announced()
        two.want(2)
        await stays(lambda: two.got == [1])
        await two.relink()
        await two.standing.until_announced()
        assert two.got == [1, 2]

    tell(scenario)


def test_a_node_that_has_forgotten_gets_the_same_request_again():
    async def scenario(two):
        two.want(1)
        await two.standing.until_announced()
        two.standing.reset(B)
        await stays(lambda: two.got == [1])
        two.want(1)
        await two.standing.until_announced()
        assert two.got == [1, 1]

    tell(scenario)
