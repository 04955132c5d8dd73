"""Costs of one bucket beside much other data, and the keys that stay stored after they have expired.

One node in this process; see ``nodes.py``. Keys beside the asked bucket are in bucket 0, with values of 100
bytes.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from benchmarks.growth.conftest import Growth
from benchmarks.growth.nodes import PIPELINE, Client, Nodes

SMALL_KEYS, MANY_KEYS = 100_000, 1_000_000
OTHER = b"other"
MS = 1000.0


@pytest.fixture(scope="module")
def filled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[int, Nodes]]:
    """A node with few keys and one with many, by their number."""
    directory = tmp_path_factory.mktemp("growth")
    with Nodes(f"{directory}/few") as few, Nodes(f"{directory}/many") as many:
        found = {SMALL_KEYS: few, MANY_KEYS: many}
        for keys, nodes in found.items():
            with nodes.client() as client:
                client.fill(keys)
        yield found


def other(client: Client) -> None:
    """Ten keys in the other bucket, which the client uses from then on."""
    client(b"SADIK.USE", OTHER)
    client.fill(10)


def compared(filled: dict[int, Nodes], measure: object) -> tuple[tuple[str, float], tuple[str, float]]:
    """The figures of ``measure`` for both nodes, with their numbers of keys."""
    few, many = [(f"{keys:,} keys", measure(nodes)) for keys, nodes in filled.items()]  # type: ignore[operator]
    return few, many


def test_longest_pause_of_keys(filled: dict[int, Nodes], growth: Growth) -> None:
    def pause_ms(nodes: Nodes) -> float:
        with nodes.client() as client:
            return MS * nodes.longest_s(lambda: client(b"KEYS", b"*:000000000007"))

    growth("longest pause of KEYS, ms", *compared(filled, pause_ms), bound=1.5, least=5)


def test_scan_of_a_small_bucket(filled: dict[int, Nodes], growth: Growth) -> None:
    def scan_ms(nodes: Nodes) -> float:
        with nodes.client() as client:
            other(client)

            def walk() -> None:
                cursor, found = b"0", 0
                while found == 0 or cursor != b"0":
                    cursor, keys = client(b"SCAN", cursor, b"COUNT", b"1000")
                    found += len(keys)
                assert found == 10

            return MS * nodes.took_s(walk)

    growth("SCAN of a bucket of 10 keys, ms", *compared(filled, scan_ms), bound=1.5, least=2)


@pytest.mark.parametrize("command", ["DBSIZE", "FLUSHDB"])
def test_command_on_a_small_bucket(filled: dict[int, Nodes], growth: Growth, command: str) -> None:
    def command_ms(nodes: Nodes) -> float:
        times_s = []
        with nodes.client() as client:
            for _ in range(9):
                other(client)
                times_s.append(nodes.took_s(lambda: client(command.encode())))
        return MS * sorted(times_s)[4]

    growth(f"{command} of a bucket of 10 keys, ms", *compared(filled, command_ms), bound=1.5, least=1)


def test_merkle_trees_after_the_flush_of_another_bucket(filled: dict[int, Nodes], growth: Growth) -> None:
    def whole_ms(nodes: Nodes) -> float:
        (serving,) = nodes.serving
        node = serving.node

        def is_whole() -> bool:
            seen = node.trees.statistics()
            return seen.built == seen.partitions

        # A node that is alone has no use for trees.
        nodes.run(lambda: setattr(node.store, "trees", node.trees))
        try:
            with nodes.client() as client:
                other(client)
                nodes.wait(is_whole)
                began_s = time.monotonic()
                client(b"FLUSHDB")
                nodes.wait(is_whole)
                return MS * (time.monotonic() - began_s)
        finally:
            nodes.run(lambda: setattr(node.store, "trees", None))

    growth("Merkle trees whole after another FLUSHDB, ms", *compared(filled, whole_ms), bound=1.5, least=50)


def test_restart_after_the_flush_of_another_bucket(tmp_path: Path, growth: Growth) -> None:
    with Nodes(str(tmp_path)) as nodes, nodes.client() as client:
        client.fill(MANY_KEYS)
        other(client)
    with Nodes(str(tmp_path)) as nodes, nodes.client() as client:
        before_s = nodes.start_s
        other(client)
        client(b"FLUSHDB")
    with Nodes(str(tmp_path)) as nodes:
        after_s = nodes.start_s
    growth("start with 1,000,000 keys, ms", ("before", MS * before_s), ("after", MS * after_s), bound=1.3)


def test_keys_that_expire(tmp_path: Path, growth: Growth) -> None:
    """One client writes keys that live for 5 s, as fast as it can, and never the same one twice."""
    stored: dict[int, float] = {}
    with Nodes(str(tmp_path)) as nodes, nodes.client() as client:
        (serving,) = nodes.serving
        began_s, key = time.monotonic(), 0
        for at_s in (15, 60):
            while time.monotonic() - began_s < at_s:
                names = range(key, key + PIPELINE // 10)
                client.send([(b"SET", b"key:%012d" % name, b"x" * 100, b"EX", b"5") for name in names])
                for _ in names:
                    client.reply()
                key = names.stop
            # In seconds of writes, as the machine may be busier later.
            stored[at_s] = nodes.run(lambda: serving.node.engine.statistics().keys) * at_s / key
    small, large = ((f"after {at_s} s", seconds) for at_s, seconds in stored.items())
    growth("seconds of SETs with 5 s to live that are stored", small, large, bound=1.3)
