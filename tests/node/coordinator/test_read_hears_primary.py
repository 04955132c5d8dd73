"""Fallbacks alone are no read quorum while a primary is reachable."""

from __future__ import annotations

import random

import pytest

from tests.network import in_virtual_time
from tests.node.cluster import Cluster


@pytest.mark.parametrize("r", [b"1", b"2"])
@in_virtual_time
async def test_no_command_reports_an_old_key_as_absent(r):
    async with Cluster(5) as nodes:
        order = nodes.preference(b"k")
        string, members = nodes.keys_of(order[:3], 2)
        clients = {name: nodes.connect(name) for name in nodes.names}
        await clients["n1"].call(b"SET", string, b"milk")
        await clients["n1"].call(b"SADD", members, b"milk")
        await nodes.pass_s(0.1)
        await nodes.kill(*order[:2])
        await nodes.pass_s(1)
        rng = random.Random(1)
        nodes.delay = lambda: rng.uniform(0, 0.004)
        for name in 3 * order[3:]:
            call = clients[name].call
            await call(b"SADIK.QUORUM", b"R", r)
            assert (await nodes.node(name).get(string, r=int(r))).values == [b"milk"]
            assert await call(b"BITCOUNT", string) == b":18\r\n"
            for words in ([b"GET", string], [b"SADIK.GET", string], [b"SUNION", b"other", members]):
                assert b"milk" in await call(*words), words
