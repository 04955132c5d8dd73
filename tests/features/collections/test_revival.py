"""An element that is newer than its key's delete is visible, whichever of the two reaches the replicas
first."""

from __future__ import annotations

import pytest

from tests.network import in_virtual_time
from tests.node.cluster import Cluster


@pytest.mark.parametrize(("add", "read"), [(b"HSET k %b x", b"HKEYS"), (b"SADD k %b", b"SMEMBERS")])
@in_virtual_time
async def test_a_fallbacks_element_arrives_after_the_delete(add, read):
    async with Cluster(4) as nodes:
        primary, *_, fallback = nodes.preference(b"k")
        at_primary, at_fallback = nodes.connect(primary), nodes.connect(fallback)
        await nodes.isolate(fallback)
        await nodes.pass_s(3)
        await at_fallback.call(b"SADIK.QUORUM", b"R", b"1", b"W", b"1")
        for client, command in [
            (at_primary, add % b"a"),
            (at_fallback, add % b"b"),
            (at_primary, b"DEL k"),
            (at_fallback, add % b"c"),
        ]:
            assert await client.call(*command.split()) == b":1\r\n"
            await nodes.pass_s(1)
        await nodes.heal()
        await nodes.wait_until(nodes.no_hints)
        assert await at_primary.call(read, b"k") == b"*1\r\n$1\r\nc\r\n"
