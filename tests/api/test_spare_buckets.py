"""The spare bucket of a conversion has the keys of another bucket, so no grant and no name reaches it."""

from __future__ import annotations

import asyncio

import pytest

from sadik.errors import Unavailable
from sadik.node.access.rights import Level, Right, User
from sadik.node.buckets.facts import ConversionPhase
from sadik.node.buckets.registry import spare_of
from tests.commands.nodes import serving
from tests.node.cluster import BUCKET, run
from tests.node.whole_buckets.stories import filled, set_properties, wait_for_phase

SPARE = spare_of(b"theirs")


@pytest.mark.parametrize("pattern", [b"s*", b"sadik.spare.*", SPARE, b"*"])
def test_no_grant_covers_a_spare_bucket(pattern):
    user = User("tenant", [(pattern, Level.ADMIN)])
    assert not any(user.may(right, SPARE) for right in (Right.READ, Right.WRITE, Right.ADMIN))


def test_a_conversion_shows_nothing_of_its_spare_bucket_and_lets_nobody_remove_it():
    async def story():
        async with serving(3, "plain") as nodes:
            await nodes.pass_messages()
            await filled(nodes)
            listener, monitor, caller = (nodes.caller(name) for name in ("n2", "n3", "n1"))
            await caller("CONFIG", "SET", "notify-keyspace-events", "KEAn")
            await listener("PSUBSCRIBE", "*")
            await monitor("MONITOR")
            converting = asyncio.ensure_future(set_properties(caller, together=True))
            await wait_for_phase(nodes, "n2", ConversionPhase.FILLING)
            assert await nodes.caller("n2")("GET", "string") == "text"
            with pytest.raises(Unavailable, match="is being converted"):
                await nodes.node("n2").coordinator.remove_bucket(spare_of(BUCKET))
            assert (await converting)["together"]
            assert "spare" not in repr([await listener.drain(), await monitor.drain()])

    run(story())
