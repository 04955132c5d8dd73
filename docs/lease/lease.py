"""A lease with its end from ``time.time()``. It is safe until a process pauses or a clock is wrong."""

import asyncio
import random
import sys
import time
from contextlib import suppress
from functools import partial

from sadik.errors import Unavailable
from sadik.node.embedded import form_cluster, open_node
from sadik.sim.programs import as_client, simulate

LEASE_S, WORK_S = 2, 1


async def acquire(node, name):
    """Take or renew the lease. Of two concurrent writers, at least one reads the other's sibling."""
    leases, context = await node.get(b"lease")
    if any(owner != name.encode() and float(end) > time.time() for owner, end in map(bytes.split, leases)):
        return False
    await node.put(b"lease", own := f"{name} {time.time() + LEASE_S:.3f}".encode(), context)
    return (await node.get(b"lease")).values == [own]


async def worker(node, name, holders):
    with as_client(name):
        while True:
            await asyncio.sleep(random.random() / 5)
            with suppress(Unavailable):
                if await acquire(node, name):
                    assert not holders, f"{name} has the lease while {holders[0]} is still working"
                    holders.append(name)
                    await asyncio.sleep(WORK_S)
                    holders.remove(name)


async def story(world, faults=("pause", "clock")):
    """Two workers share a lease for half a minute."""
    async with open_node("a") as a, open_node("b", seeds=[a]) as b, open_node("c", seeds=[a]) as c:
        await form_cluster(a, b, c)
        holders = []
        for name, node in (("first", a), ("second", b)):
            world.start(name, partial(worker, node, name, holders))
        async with world.random_faults(*faults, every_s=1):
            await asyncio.sleep(30)


if __name__ == "__main__":
    for seed in range(1, 51):
        simulate(
            partial(story, faults=sys.argv[1:] or ("pause", "clock")),
            seed=seed,
            shrink=True,
            record="lease.jsonl",
        )
