"""The spare bucket of a conversion holds another bucket's keys, so no grant or name may reach it."""

from __future__ import annotations

import asyncio

import pytest

from sadik.features.access.permissions import Level, Permission, User
from sadik.node.buckets.bucket import ConversionPhase, spare_of
from tests.commands.nodes import serving
from tests.features.keyspace.scenarios import filled, set_properties, wait_for_phase
from tests.node.cluster import run

SPARE = spare_of(b"theirs")


@pytest.mark.parametrize("pattern", [b"s*", b"sadik.spare.*", SPARE, b"*"])
def test_no_grant_covers_a_spare_bucket(pattern):
    user = User("tenant", [(pattern, Level.ADMIN)])
    assert not any(
        user.may(permission, SPARE) for permission in (Permission.READ, Permission.WRITE, Permission.ADMIN)
    )


def test_conversion_copy_is_invisible_to_subscribers_and_monitors():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await nodes.pass_messages()
            await filled(nodes)
            listener, monitor, caller = (nodes.caller(name) for name in ("n2", "n3", "n1"))
            await caller("CONFIG", "SET", "notify-keyspace-events", "KEAn")
            await listener("PSUBSCRIBE", "*")
            await monitor("MONITOR")
            converting = asyncio.ensure_future(set_properties(caller, together=True))
            await wait_for_phase(nodes, "n2", ConversionPhase.COPYING)
            assert await nodes.caller("n2")("GET", "string") == "text"
            assert (await converting)["together"]
            assert not await listener.drain()
            assert "key:" not in repr(await monitor.drain())

    run(scenario())
