"""Extra processes for the nodes of a cluster in one event loop. The test acts as the supervisor."""

from __future__ import annotations

from dataclasses import replace

from sadik.api.supervision.scaling import ProcessScaler
from sadik.features.operations.bucket_summaries import keys_by_copies
from sadik.ids import node_of, process_name
from sadik.settings import Address
from sadik.sim.runtime.outside import SeededEntropy
from tests.node.cluster import GET, SET, Cluster

KEYS = [b"key%d" % number for number in range(100)]


async def start_process(cluster: Cluster, node: str, number: int) -> str:
    """Start an extra process of a node, on its existing disk or a new one, and return its name."""
    name, first = process_name(node, number), cluster.configs[node]
    if name not in cluster.configs:
        peer = Address("127.0.0.1", first.peer.port + 100 * number)
        cluster.configs[name] = replace(
            first, process=number, host_label=node, peer=peer, seed_nodes=(first.peer,)
        )
        cluster.names.append(name)
    await cluster.restart(name, agreed=False)
    return name


def scaler_of(cluster: Cluster, node: str, wanted: int, free_bytes: int = 1 << 40) -> ProcessScaler:
    """Create the scaler of a node's first process. A process has a directory if it has a simulated disk."""
    entropy = SeededEntropy(cluster.names.index(node))

    async def disk() -> tuple[int, int]:
        return cluster.node(node).engine.statistics().live_bytes, free_bytes

    return ProcessScaler(
        cluster.node(node), wanted, lambda number: process_name(node, number) in cluster.disks, entropy, disk
    )


async def step(cluster: Cluster, node: str, scaler: ProcessScaler) -> None:
    """Run one step of the scaler, start the processes that it needs, and let 0.1 s pass."""
    await scaler.step()
    for number in sorted(scaler.needed):
        if process_name(node, number) not in cluster.running:
            await start_process(cluster, node, number)
    await cluster.pass_s(0.1)


async def arrange(cluster: Cluster, **counts: int) -> None:
    """Scale nodes to these numbers of processes concurrently, and wait until the data has moved."""
    scalers = {node: scaler_of(cluster, node, count) for node, count in counts.items()}
    for _ in range(1000):
        for node, scaler in scalers.items():
            await step(cluster, node, scaler)
        if all(scaler.is_done for scaler in scalers.values()):
            await cluster.wait_until(cluster.is_settled)
            return
    raise AssertionError({node: scaler.waits for node, scaler in scalers.items()})


async def fill(cluster: Cluster, value: bytes = b"v") -> None:
    """Write all ``KEYS``."""
    replies = await cluster.answer(cluster.submit("n1", [(SET, key, value) for key in KEYS]))
    assert all(reply.ok for reply in replies)


async def values(cluster: Cluster, name: str = "n1") -> list[bytes | None]:
    """The values of all ``KEYS``, read through a process."""
    replies = await cluster.answer(cluster.submit(name, [(GET, key, b"") for key in KEYS]))
    assert all(reply.ok for reply in replies)
    return [reply.value for reply in replies]


def held(cluster: Cluster, node: str) -> dict[str, int]:
    """The number of keys that each running process of a node stores."""
    names = sorted(name for name in cluster.running if node_of(name) == node)
    return {
        name: sum(keys_by_copies(cluster.node(name).buckets, cluster.node(name).engine).values())
        for name in names
    }
