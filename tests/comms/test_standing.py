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
    """Node a keeps node b informed of a number. Node b first raises the ``errors``."""

    def __init__(self):
        super().__init__()
        self.wanted, self.numbers_received, self.errors, self.outcomes = 0, [], [], []
        Endpoint(self.b, Kind.FOLLOW, int, NoneType, self.take, timeout_ms=1000)
        self.standing = StandingRequest(
            self.a,
            Endpoint(self.a, Kind.FOLLOW, int, NoneType, self.take, timeout_ms=1000),
            lambda node: self.wanted,
            lambda node, request, outcome: self.outcomes.append((node, request, type(outcome))),
            at_first=0,
        )

    def take(self, sender, number):
        self.numbers_received.append(number)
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


def run_scenario(scenario):
    async def main():
        pair = Pair()
        await pair.link()
        await scenario(pair)
        pair.standing.stop()
        for part in (pair.a, pair.b, *pair.transports):
            await part.stop()

    run(main())


def test_a_node_gets_the_latest_request_once_and_again_on_each_link():
    async def scenario(pair):
        assert pair.standing.is_announced
        pair.want(1, 2, 3, 3)
        await pair.standing.until_announced()
        assert pair.numbers_received == [1, 3]
        await pair.relink()
        await pair.standing.until_announced()
        assert pair.numbers_received == [1, 3, 3]
        pair.want(0)
        await pair.standing.until_announced()
        await pair.relink()
        await stays(lambda: pair.numbers_received == [1, 3, 3, 0])

    run_scenario(scenario)


def test_a_failed_call_is_retried_after_a_pause():
    async def scenario(pair):
        pair.errors += [Overloaded("busy")] * 2
        pair.want(1)
        await until(lambda: pair.outcomes)
        pair.want(1)
        assert (pair.standing.is_announced, pair.standing.is_calling) == (False, False)
        await pair.standing.until_announced()
        assert pair.outcomes == [(B, 1, Overloaded), (B, 1, Overloaded), (B, 1, NoneType)]

    run_scenario(scenario)


def test_waiting_for_a_failing_node_ends_after_one_call_timeout():
    async def scenario(pair):
        pair.errors += [Overloaded("busy")] * 100
        pair.want(1)
        began_s = asyncio.get_running_loop().time()
        await pair.standing.until_announced()
        assert 0.99 < asyncio.get_running_loop().time() - began_s < 1.1
        pair.standing.stop()
        calls = len(pair.numbers_received) + 1
        await stays(lambda: len(pair.numbers_received) <= calls)

    run_scenario(scenario)


def test_a_node_of_an_earlier_version_is_called_once_per_link():
    async def scenario(pair):
        pair.errors.append(InvalidRequest("there is no such request here"))
        pair.want(1)
        await pair.standing.until_announced()
        pair.want(2)
        await stays(lambda: pair.numbers_received == [1])
        await pair.relink()
        await pair.standing.until_announced()
        assert pair.numbers_received == [1, 2]

    run_scenario(scenario)


def test_reset_makes_the_next_refresh_resend_the_same_request():
    async def scenario(pair):
        pair.want(1)
        await pair.standing.until_announced()
        pair.standing.reset(B)
        await stays(lambda: pair.numbers_received == [1])
        pair.want(1)
        await pair.standing.until_announced()
        assert pair.numbers_received == [1, 1]

    run_scenario(scenario)
