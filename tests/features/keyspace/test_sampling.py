"""RANDOMKEY finds all keys about equally often, however a bucket places them."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.commands.nodes import OK, Error, serving
from tests.node.cluster import run

DRAWS_PER_KEY = 12


@pytest.mark.parametrize(
    ("nodes", "properties", "pattern", "count"),
    [
        (1, '{"slots": true}', "{one}%d", 30),
        (4, '{"slots": true}', "{one}%d", 3),
        (4, '{"slots": true}', "key%d", 30),
        (1, '{"tags": true}', "{one}%d", 30),
        (4, '{"together": true}', "key%d", 30),
        (3, '{"consistent": true}', "{one}%d", 20),
        (1, "{}", "key%d", 30),
    ],
)
def test_each_key_is_drawn(nodes: int, properties: str, pattern: str, count: int) -> None:
    async def scenario() -> None:
        async with serving(nodes, "plain") as cluster:
            client, keys = cluster.caller("n1"), [pattern % number for number in range(count)]
            assert await client("SADIK.USE", "drawn") == OK
            assert not isinstance(await client("SADIK.BUCKET", "SET", properties), Error)
            assert await client("RANDOMKEY") is None
            assert await client.pipeline([["SET", key, "v"] for key in keys]) == [OK] * count
            await cluster.pass_s(0.1)
            drawn = Counter(await client.pipeline([["RANDOMKEY"]] * DRAWS_PER_KEY * count))
            assert drawn.keys() == set(keys)
            assert max(drawn.values()) < 3 * DRAWS_PER_KEY

    run(scenario())
