"""A rolling upgrade loses no acknowledged update."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from tests.system.cluster_harness import Cluster, ClusterNode, wait_until
from tests.system.versions import UPGRADED_IN_TURN, built, replace_version, wait_until_stoppable

pytestmark = pytest.mark.deep


@pytest.mark.timeout(600)
@pytest.mark.parametrize("commit", UPGRADED_IN_TURN)
def test_concurrent_appends_survive_a_rolling_upgrade(commit: str, tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "cluster", 3)
    for node in cluster.nodes:
        node.tree = built(commit)
    acknowledged: list[tuple[bytes, bytes]] = []
    stop = threading.Event()

    def append(client: int, node: ClusterNode) -> None:
        number = 0
        while not stop.wait(0.01):
            number += 1
            token = b"%d.%d" % (client, number)
            # New keys keep the values short.
            keys = [b"log%d:%d" % (index, len(acknowledged) // 5000) for index in range(12)]
            with suppress(OSError, EOFError):
                replies = node.pipeline([(b"APPEND", key, token + b",") for key in keys])
                acknowledged.extend(
                    [(key, token) for key, reply in zip(keys, replies, strict=True) if reply[:1] == b":"]
                )

    def wait_for_appends() -> None:
        goal = len(acknowledged) + 2000
        wait_until(lambda: len(acknowledged) >= goal, 60, "the clients make progress")

    with cluster, ThreadPoolExecutor(6) as pool:
        cluster.start()
        cluster.join(cluster.nodes[1:])
        clients = [pool.submit(append, *pair) for pair in enumerate(cluster.nodes * 2)]
        try:
            for node in cluster.nodes:
                wait_for_appends()
                replace_version(cluster, node, None)
                for other in cluster.nodes:
                    wait_until_stoppable(other)
            wait_for_appends()
        finally:
            stop.set()
        for client in clients:
            client.result()
        found = {key: set(cluster[0].command(b"GET", key).split(b",")) for key in dict(acknowledged)}
        assert [(key, token) for key, token in acknowledged if token not in found[key]] == []
