"""An ordinary turn runs in native code, from the client's bytes to the replicas and back."""

from __future__ import annotations

import sys
from collections import Counter

import pytest

from sadik.sources import needs_sources
from tests.api.resp_node import OK, bulk
from tests.frames import module_of
from tests.node.cluster import Cluster, run

FAST_PATH_MODULES = (
    *("node/coordinator/batches", "node/coordinator/refusals", "node/coordinator/quorum_errors"),
    *("node/coordinator/differences", "node/coordinator/unanswered", "node/hinted_reads"),
    *("node/vnode", "node/replica", "api/resp/batcher", "storage/log_engine", "comms/peers"),
)
"""Modules whose Python code only handles batches that leave the fast path."""
ROUNDS = 50


@pytest.mark.skipif(needs_sources(), reason="the modules are not compiled")
@pytest.mark.parametrize("nodes", [3, 5])
def test_ordinary_commands_never_call_the_python_slow_path(nodes: int) -> None:
    calls = Counter()

    def count_call(frame, event, argument):
        file = module_of(frame)
        if event == "call" and file.startswith(FAST_PATH_MODULES):
            calls[file, frame.f_code.co_name] += 1

    async def scenario() -> None:
        async with Cluster(nodes) as cluster:
            client = cluster.connect("n1")
            assert await client.call(b"SET", b"k", b"v") == OK
            sys.setprofile(count_call)
            try:
                for number in range(ROUNDS):
                    assert await client.call(b"SET", b"k%d" % number, b"v") == OK
                    assert await client.call(b"GET", b"k%d" % number) == bulk(b"v")
            finally:
                sys.setprofile(None)

    run(scenario())
    assert {name: count for name, count in calls.items() if count >= ROUNDS} == {}
