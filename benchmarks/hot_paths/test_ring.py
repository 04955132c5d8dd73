"""Hot path 1: from a key to its three nodes, by a search in sorted tokens.

Each round hashes 1,000 keys, and finds their nodes on a ring of 100 nodes with 256 tokens each. Only Sadik
has a batch call, which returns node numbers instead of names. The others bisect the tokens, and look the
result up in a table of all preference lists. The floor only hashes the keys.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Any

import pytest
from blake3 import blake3

from sadik.hashing import Ring
from sadik.kernels.native.digest import digest, digest_each

pytestmark = pytest.mark.benchmark(group="1. ring lookup in sorted tokens: 1,000 keys")

COUNT, VNODES, N = 1000, 256, 3
NODES = [f"node{number}" for number in range(100)]
KEYS = [b"user%012d" % number for number in range(COUNT)]


@pytest.fixture(scope="module")
def ring() -> Ring:
    return Ring.from_nodes(NODES, VNODES)


CALLS = pytest.mark.parametrize("calls", ["single", "batch"])


def tokens_and_lists(ring: Ring) -> tuple[list[int], list[tuple[str, ...]]]:
    """The ring as plain lists. The first preference list is repeated for keys beyond the last token."""
    tokens = ring.tokens.tolist()
    lists = [tuple(NODES[node] for node in ring.kernel.preference(token, N)) for token in tokens]
    return tokens, [*lists, lists[0]]


@CALLS
def test_sadik(benchmark: Any, ring: Ring, calls: str) -> None:
    if calls == "batch":
        numbers = benchmark(ring.preference_lists, KEYS, N).tolist()
        found = [tuple(NODES[node] for node in row) for row in numbers]
    else:
        found = benchmark(lambda: [ring.preference_list(key, N) for key in KEYS])
    tokens, lists = tokens_and_lists(ring)
    assert found == [lists[bisect_left(tokens, ring.token(key))] for key in KEYS]


def test_plain_python(benchmark: Any, ring: Ring) -> None:
    tokens, lists = tokens_and_lists(ring)

    def look_up(key: bytes) -> tuple[str, ...]:
        return lists[bisect_left(tokens, int.from_bytes(blake3(key).digest(8)))]

    assert benchmark(lambda: [look_up(key) for key in KEYS]) == [ring.preference_list(key, N) for key in KEYS]


def test_xxhash(benchmark: Any, ring: Ring) -> None:
    token_of = pytest.importorskip("xxhash").xxh3_64_intdigest
    tokens, lists = tokens_and_lists(ring)

    def look_up(key: bytes) -> tuple[str, ...]:
        return lists[bisect_left(tokens, token_of(key))]

    assert {len(nodes) for nodes in benchmark(lambda: [look_up(key) for key in KEYS])} == {N}


@CALLS
def test_floor(benchmark: Any, calls: str) -> None:
    if calls == "batch":
        assert len(benchmark(digest_each, KEYS, "a key")) == 16 * COUNT
    else:
        assert len(benchmark(lambda: [digest(key) for key in KEYS])) == COUNT
