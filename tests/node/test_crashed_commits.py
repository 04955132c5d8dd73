"""A coordinator crashes during a commit. All of the commit's writes take effect, or none."""

from __future__ import annotations

from tests.api.resp_harness import decode
from tests.api.resp_node import command
from tests.node.cluster import DIRECTORY, Cluster, run

FIRST_SEGMENT = f"{DIRECTORY}/log/0000000001.segment"
CREATE = ["RPUSH q x y"]
REPLACE = ["MULTI", "DEL q", "SADD q a b c", "EXEC"]
OLD, NEW = [b"x", b"y"], [b"a", b"b", b"c"]


def send(cluster, name, lines):
    client = cluster.connect(name)
    client.send(b"".join(command(*line.encode().split()) for line in lines))
    return client


async def ask(cluster, name, *lines):
    return [decode(reply) for reply in await send(cluster, name, lines).wait(len(lines))]


async def elements(cluster, name):
    (found,) = await ask(cluster, name, "SORT_RO q ALPHA")
    return found


def test_a_commit_that_was_written_in_part_has_no_effect():
    async def scenario():
        async with Cluster(1, engine="log") as cluster:
            await ask(cluster, "n1", *CREATE)
            start = len(cluster.disks["n1"].content(FIRST_SEGMENT))
            await ask(cluster, "n1", *REPLACE)
            disk = cluster.crash("n1")
            end = len(disk.content(FIRST_SEGMENT))
            for length in [*range(start, end, 47), end]:
                torn = disk.fork()
                torn.open(FIRST_SEGMENT, write=True).truncate(length)
                await cluster.restart("n1", files=torn)
                assert await elements(cluster, "n1") == (NEW if length == end else OLD)
                cluster.crash("n1")

    run(scenario())
