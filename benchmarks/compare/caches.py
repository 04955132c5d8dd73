"""A cache on three nodes: its size under writes at full speed, and its hit ratio beside redis-server.

python -m benchmarks.compare.caches [--megabytes 16] [--only size|hits]
"""

from __future__ import annotations

import argparse
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import numpy as np
import redis

from sadik.testing import Cluster

CONNECTIONS = 12
PIPELINE = 64
Write = Callable[[bytes], bytes]
FIELDS = b"".join(b"$3\r\nf%02d\r\n$100\r\n%b\r\n" % (field, b"v" * 100) for field in range(10))


def set_of(size: int, key: bytes) -> bytes:
    return b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(key), key, size, b"v" * size)


def hash_of(key: bytes) -> bytes:
    return b"*22\r\n$4\r\nHSET\r\n$%d\r\n%b\r\n%b" % (len(key), key, FIELDS)


LOADS: dict[str, tuple[Write, int]] = {
    "SET of 100 bytes": (partial(set_of, 100), 200),
    "SET of 1000 bytes": (partial(set_of, 1000), 1100),
    "HSET of 10 fields": (hash_of, 2000),
}
"""Each with a lower bound of the bytes that one write stores."""


@contextmanager
def cache(limit: int) -> Iterator[tuple[Cluster, list[redis.Redis]]]:
    """Three nodes whose bucket 0 is a cache, and a client of each."""
    with Cluster(3, options=("--sync", "interval")) as cluster:
        clients = [redis.Redis.from_url(f"redis://{address}") for address in cluster.addresses]
        clients[0].config_set("maxmemory", limit, "maxmemory-policy", "allkeys-lru")
        time.sleep(2)
        yield cluster, clients


def write_all(address: str, write: Write, numbers: range) -> int:
    """Write new keys as fast as the node answers; returns the number of errors."""
    host, _, port = address.rpartition(":")
    errors = 0
    with socket.create_connection((host, int(port)), 60) as link, link.makefile("rb") as replies:
        for at in range(0, len(numbers), PIPELINE):
            part = numbers[at : at + PIPELINE]
            link.sendall(b"".join([write(b"key:%010d" % number) for number in part]))
            errors += sum(not replies.readline().startswith((b"+", b":")) for _ in part)
    return errors


def processor_s(clients: Sequence[redis.Redis]) -> float:
    return sum(sum(client.info("cpu").values()) for client in clients)


def size(limit: int, title: str) -> None:
    """Write ten times the limit, and watch the bytes of each replica from the first eviction on."""
    write, stored = LOADS[title]
    count = 10 * limit // stored
    with cache(limit) as (cluster, clients), ThreadPoolExecutor(CONNECTIONS) as pool:
        began, worked_s, seen = time.monotonic(), processor_s(clients), []
        writers = [
            pool.submit(write_all, cluster.addresses[at % 3], write, range(at, count, CONNECTIONS))
            for at in range(CONNECTIONS)
        ]
        while not all(writer.done() for writer in writers):
            infos = [client.info("memory", "stats") for client in clients]
            seen += [info["used_memory_dataset"] / limit for info in infos if info["evicted_keys"]]
            time.sleep(0.02)
        seconds, worked_s = time.monotonic() - began, processor_s(clients) - worked_s
        time.sleep(3)
        infos = [client.info() for client in clients]
        print(
            f"{title}: {count} writes, {sum(writer.result() for writer in writers)} errors, "
            f"{count / seconds:.0f} a second, {worked_s / count * 1e6:.0f} us of all nodes each; "
            f"{min(seen):.0%} to {max(seen):.0%} of the limit, "
            f"at rest {infos[0]['used_memory_dataset'] / limit:.0%}; "
            f"keys {[info['db0']['keys'] for info in infos]}, "
            f"records {[info['sadik_keys'] for info in infos]}, "
            f"log {infos[0]['sadik_stored_bytes'] >> 20} MiB"
        )


def hit_ratio(clients: Sequence[redis.Redis], keys: Sequence[bytes], seconds: float) -> tuple[float, float]:
    """Read keys and write the missing ones; returns the hit ratio and the mean keys of the second half.

    The load takes its time, because the clock of Redis' LRU counts whole seconds.
    """
    began, hits, sizes = time.monotonic(), [], []
    for turn, at in enumerate(range(0, len(keys), 100)):
        client, part = clients[turn % len(clients)], keys[at : at + 100]
        missing = [key for key, value in zip(part, client.mget(part), strict=True) if value is None]
        if missing:
            client.mset(dict.fromkeys(missing, b"v" * 100))
        if 2 * at >= len(keys):
            hits.append(1 - len(missing) / len(part))
            sizes += [] if turn % 100 else [client.dbsize()]
        time.sleep(max(0, began + seconds * at / len(keys) - time.monotonic()))
    return float(np.mean(hits)), float(np.mean(sizes))


@contextmanager
def redis_cache(keys: int) -> Iterator[redis.Redis]:
    """A redis-server with room for so many keys."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "socket")
        words = ["redis-server", "--port", "0", "--unixsocket", str(path), "--save", "", "--dir", directory]
        with subprocess.Popen(words, stdout=subprocess.DEVNULL) as server:
            try:
                while not path.exists() and server.poll() is None:
                    time.sleep(0.05)
                client = redis.Redis(unix_socket_path=os.fspath(path))
                # The statistics of a command take memory from its first use on.
                client.config_set("latency-tracking", "no", "maxmemory-policy", "allkeys-lru")
                hit_ratio([client], [b"key:%010d" % number for number in range(keys)], 1)
                client.config_set("maxmemory", client.info("memory")["used_memory"])
                client.flushall()
                yield client
            finally:
                server.terminate()


def hits(exponent: float) -> None:
    """The same Zipf load on both: 400,000 reads of 200,000 keys, of which a tenth fits."""
    weights = np.arange(1, 200_001) ** -exponent
    numbers = np.random.default_rng(1).choice(len(weights), 400_000, p=weights / weights.sum())
    keys = [b"key:%010d" % number for number in numbers.tolist()]
    with cache(4 << 20) as (_, clients):
        ours, kept = hit_ratio(clients, keys, 30)
    with cache(4 << 20) as (cluster, clients):
        hit_ratio(clients, keys[::-1][:150_000], 5)
        cluster.kill("n3")
        during_outage, _ = hit_ratio(clients[:2], keys, 30)
    with redis_cache(round(kept)) as client:
        theirs, theirs_kept = hit_ratio([client], keys, 30)
    print(
        f"Zipf {exponent}: Sadik {ours:.1%} with {kept:.0f} keys, Redis {theirs:.1%} with {theirs_kept:.0f}; "
        f"Sadik with one node down {during_outage:.1%}"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description="The size and the hit ratio of a cache")
    parser.add_argument("--megabytes", type=int, default=16, help="the limit of the cache under writes")
    parser.add_argument("--only", choices=("size", "hits"))
    arguments = parser.parse_args()
    for title in LOADS if arguments.only != "hits" else ():
        size(arguments.megabytes << 20, title)
    for exponent in (0.99, 0.8) if arguments.only != "size" else ():
        hits(exponent)


if __name__ == "__main__":
    main()
