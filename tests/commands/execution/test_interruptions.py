"""Commands whose handler must wait for asynchronous work, and then runs again."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from tests.commands.nodes import BUCKETS, serving
from tests.mutants.mutant import wrapped_handlers
from tests.node.cluster import run


@pytest.mark.parametrize("bucket", BUCKETS)
def test_a_command_that_times_out_before_a_fetch_is_refused_as_unavailable(bucket: str) -> None:
    """Clients retry after UNAVAILABLE, whereas ERR means that the request itself is wrong."""

    def fetch_after_the_deadline(handler, call):
        call.pipeline.deadline_ns = 1
        call.fetched("data", partial(asyncio.sleep, 0))
        return handler(call)

    async def scenario() -> None:
        async with serving(3, bucket) as nodes:
            caller = nodes.caller("n1")
            reply = await caller("LPUSH", "k", "x")
            assert repr(reply).startswith("error('UNAVAILABLE the command timed out")
            assert await caller("EXISTS", "k") == 0

    with wrapped_handlers("lpush", fetch_after_the_deadline):
        run(scenario())
