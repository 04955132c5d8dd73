"""The cost of one unit of work when users raise a number tenfold and a hundredfold. One node."""

from __future__ import annotations

import contextlib
import time
from pathlib import Path

import pytest

from benchmarks.growth.conftest import Growth
from benchmarks.growth.nodes import Client, Nodes

ROUNDS = 200


def pop_from_four_queues(nodes: Nodes, client: Client, jobs: int) -> float:
    for number in range(4 * jobs // 500):
        client(b"RPUSH", b"%d" % (number % 4), *[bytes(1000)] * 500)
    return nodes.took_s(lambda: [client(b"LPOP", b"%d" % (number % 4)) for number in range(ROUNDS)]) / ROUNDS


def key_of_mget(nodes: Nodes, client: Client, keys: int) -> float:
    client.fill(keys)
    return nodes.took_s(lambda: client(b"MGET", *(b"key:%012d" % key for key in range(keys)))) / keys


def tracked_key(nodes: Nodes, client: Client, keys: int) -> float:
    client(b"CLIENT", b"TRACKING", b"ON")
    parts = [[b"%d" % key for key in range(first, first + 100)] for first in range(0, keys, 100)]
    return nodes.took_s(lambda: [client(b"MGET", *part) for part in parts]) / keys


def leaving_pattern(nodes: Nodes, client: Client, patterns: int) -> float:
    for number in range(patterns):
        client(b"PSUBSCRIBE", b"%d:*" % number)
    return nodes.took_s(lambda: [client(b"PUNSUBSCRIBE", b"%d:*" % at) for at in range(patterns)]) / patterns


def subscriber_of_message(nodes: Nodes, client: Client, subscribers: int) -> float:
    with contextlib.ExitStack() as stack:
        for _ in range(subscribers):
            stack.enter_context(nodes.client())(b"SUBSCRIBE", b"c")
        return nodes.took_s(lambda: [client(b"PUBLISH", b"c", b"m") for _ in range(20)]) / 20 / subscribers


def write_beside_caches(nodes: Nodes, client: Client, caches: int) -> float:
    for number in range(caches):
        client(b"SADIK.USE", b"cache%d" % number)
        client(b"CONFIG", b"SET", b"maxmemory", b"1mb", b"maxmemory-policy", b"allkeys-lru")
    return nodes.took_s(lambda: client.fill(20_000)) / 20_000


def string_in_lua(nodes: Nodes, client: Client, strings: int) -> float:
    """The strings differ in a few bytes only, as jobs of one class do."""
    client(b"EVAL", b"return 1", b"0")
    texts = [(b'{"job":"SendReport","id":%d' % number).ljust(1000) for number in range(strings)]
    return nodes.took_s(lambda: client(b"EVAL", b"return #ARGV", b"0", *texts)) / strings


def entry_of_blocked_group(nodes: Nodes, client: Client, streams: int) -> float:
    keys = [b"s%d" % number for number in range(streams)]
    for key in keys:
        client(b"XGROUP", b"CREATE", key, b"g", b"$", b"MKSTREAM")

    def deliver() -> None:
        with nodes.client() as consumer:
            for number in range(ROUNDS):
                consumer.send([(*b"XREADGROUP GROUP g c BLOCK 0 STREAMS".split(), *keys, *[b">"] * streams)])
                time.sleep(0.005)
                client(b"XADD", keys[number % streams], b"*", b"f", b"v")
                consumer.reply()

    return nodes.took_s(deliver) / ROUNDS


CASES = {
    pop_from_four_queues: ((500, 5000, 50_000), 2),
    key_of_mget: ((1000, 10_000, 100_000), 2),
    tracked_key: ((2000, 20_000, 200_000), 3),
    leaving_pattern: ((90, 900, 9000), 2),
    subscriber_of_message: ((4, 40, 400), 2),
    write_beside_caches: ((1, 10, 100), 2),
    # Lua 5.1 hashes only 32 bytes of a string, so these all share one chain of its table.
    string_in_lua: ((100, 1000, 10_000), 5),
    entry_of_blocked_group: ((1, 32), 2),
}


@pytest.mark.parametrize("case", CASES)
def test_unit_cost(case, growth: Growth, tmp_path: Path) -> None:
    (sizes, bound), costs = CASES[case], []
    for size in sizes:
        with Nodes(f"{tmp_path}/{size}", collections_bytes_max=175 << 20) as nodes, nodes.client() as client:
            costs.append((f"{size:,}", 1e6 * case(nodes, client, size)))
    for cost in reversed(costs[1:]):
        growth(f"{case.__name__.replace('_', ' ')}, us", costs[0], cost, bound=bound)
