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
    for owner, end in (lease.decode().split() for lease in leases):
        if owner != name and float(end) > time.time():
            return False
    own = f"{name} {time.time() + LEASE_S:.3f}".encode()
    await node.put(b"lease", own, context)
    return (await node.get(b"lease")).values == [own]


async def worker(node, name, users):
    """``users`` lists who has begun to work, and serves only the check."""
    with as_client(name):
        while True:
            await asyncio.sleep(random.random() / 5)
            with suppress(Unavailable):
                if await acquire(node, name):
                    users.append(name)
                    await asyncio.sleep(WORK_S)
                    assert users[-1] == name, f"{users[-1]} took the lease while {name} was still working"


async def story(world, faults=()):
    """Two workers share a lease for half a minute."""
    async with open_node("a") as a, open_node("b", seeds=[a]) as b, open_node("c", seeds=[a]) as c:
        await form_cluster(a, b, c)
        users = []
        for name, node in (("first", a), ("second", b)):
            world.start(name, partial(worker, node, name, users))
        async with world.random_faults(*faults or ("pause", "clock"), every_s=1):
            await asyncio.sleep(30)


if __name__ == "__main__":
    try:
        for seed in range(1, 51):
            simulate(partial(story, faults=sys.argv[1:]), seed=seed, shrink=True, record="lease.jsonl")
    except AssertionError as error:
        print(error, *error.__notes__, sep="\n")
    else:
        print("all 50 seeds have passed")
