"""Hot path 1: from a key to its three nodes, by a search in sorted tokens.

Each round hashes 1,000 keys, and finds their nodes on a ring of 100 nodes with 256 tokens each. Only Sadik
has a batch call, which returns node numbers instead of names. All contenders get a list of Python objects.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Any

import pytest
from blake3 import blake3

from sadik.hashing import Ring

pytestmark = pytest.mark.benchmark(group="1. ring lookup in sorted tokens: 1,000 keys")

COUNT, VNODES, N = 1000, 256, 3
NODES = [f"node{number}" for number in range(100)]
KEYS = [b"user%012d" % number for number in range(COUNT)]


@pytest.fixture(scope="module")
def ring() -> Ring:
    return Ring.from_nodes(NODES, VNODES)


@pytest.mark.parametrize("calls", ["single", "batch"])
def test_sadik(benchmark: Any, ring: Ring, calls: str) -> None:
    if calls == "batch":
        lists = benchmark(ring.preference_lists, KEYS, N).tolist()
    else:
        found = benchmark(lambda: [ring.preference_list(key, N) for key in KEYS])
        lists = [[*map(ring.index_of, names)] for names in found]
    assert lists == plain_lists(ring.tokens.tolist(), ring.owners.tolist())


def plain_lists(tokens: list[int], owners: list[int]) -> list[list[int]]:
    lists = []
    for key in KEYS:
        position = bisect_left(tokens, int.from_bytes(blake3(key).digest(8), "big"))
        nodes: list[int] = []
        while len(nodes) < N:
            if (owner := owners[position % len(owners)]) not in nodes:
                nodes.append(owner)
            position += 1
        lists.append(nodes)
    return lists


def test_plain_python(benchmark: Any, ring: Ring) -> None:
    assert len(benchmark(plain_lists, ring.tokens.tolist(), ring.owners.tolist())) == COUNT


def test_uhashring(benchmark: Any) -> None:
    ring = pytest.importorskip("uhashring").HashRing(nodes=NODES, vnodes=VNODES)
    keys = [key.decode() for key in KEYS]
    lists = benchmark(lambda: [list(ring.range(key, size=N)) for key in keys])
    assert {len(nodes) for nodes in lists} == {N}
