"""Every command that rewrites a large value is reported to the doctor, on the fast path and in handlers."""

from __future__ import annotations

import pytest

from sadik.node.load import REWRITE_BYTES
from tests.commands.nodes import Nodes, done, serving
from tests.node.cluster import run

REWRITES = """APPEND y | SETRANGE 1 y | SETBIT 1 0 | BITFIELD SET u8 0 1 | EXPIRE 900 | PERSIST | GETEX EX 900
    | GETEX PERSIST | HEXPIRE 900 FIELDS 1 f | HPERSIST FIELDS 1 f | HGETEX EX 900 FIELDS 1 f"""


def take_rewrites(nodes: Nodes) -> list[str]:
    """The findings of all nodes since the last call."""
    found = [instance.node.load._bottlenecks.pop("rewrite", None) for instance in nodes.running.values()]
    return [finding[1] for finding in found if finding]


@pytest.mark.parametrize(("count", "bucket"), [(1, "plain"), (5, "plain"), (3, "exact")])
def test_rewrites_of_large_values_are_reported(count: int, bucket: str) -> None:
    async def scenario() -> None:
        async with serving(count, bucket) as nodes:
            client, value = nodes.caller("n1"), b"x" * (REWRITE_BYTES - 1)
            writes = [
                ["SET", "string", value],
                ["APPEND", "string", "y"],
                ["HSET", "hash", "f", value + b"yy"],
            ]
            await done(client, [*writes, ["EXPIRE", "hash", 900]])
            assert not take_rewrites(nodes)
            for name, *rest in map(str.split, REWRITES.split("|")):
                key = "hash" if name.startswith("H") else "string"
                await done(client, [[name, key, *rest]])
                assert take_rewrites(nodes) == [f"all 512 KiB of key {key} in bucket 0"], name
            await done(client, [["GETEX", "string"], ["GETEX", "string", "PERSIST"], ["EXPIRE", "string", 0]])
            assert not take_rewrites(nodes)

    run(scenario())
