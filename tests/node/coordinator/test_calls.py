"""Commands that one node has another node run."""

from __future__ import annotations

import pytest

from sadik.errors import Unavailable
from sadik.node.coordinator.calls import CallsOfClient
from tests.api.resp_node import OK, bulk
from tests.node.cluster import BUCKET, cluster, run


def test_a_read_goes_to_a_holder_and_stays_if_that_fails() -> None:
    async def fail(*arguments):
        raise Unavailable("busy")

    async def story() -> None:
        async with cluster(5) as one:
            assert await one.connect("n1").call(b"SET", b"k", b"v") == OK
            for name in one.names:
                one.connect(name)
            order = one.preference(b"k")
            holder, stranger = (one.node(name).coordinator for name in (order[0], order[4]))
            assert await holder.ask_holder(BUCKET, b"k", 2, [b"GET", b"k"]) is None
            assert await stranger.ask_holder(BUCKET, b"k", 2, [b"GET", b"k"]) == bulk(b"v")
            holder.run_command = fail
            assert await stranger.ask_holder(BUCKET, b"k", 2, [b"GET", b"k"]) is None

    run(story())


def test_too_few_replies_leave_the_outcome_unknown() -> None:
    async def one_reply(clients):
        return [OK]

    async def story() -> None:
        async with cluster(3) as one:
            one.node("n2").coordinator.run_calls = one_reply
            commands = [CallsOfClient(BUCKET, 2, [[b"APPEND", b"k", b"x"]] * 2)]
            with pytest.raises(Unavailable, match="has not answered each command") as failure:
                await one.node("n1").coordinator.forward_calls("n2", commands, 1000)
            assert failure.value.maybe_applied

    run(story())
