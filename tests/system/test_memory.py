"""A real node is filled to its memory limit, and emptied again."""

from __future__ import annotations

import json
import time
from contextlib import suppress
from pathlib import Path
from urllib.request import urlopen

import pytest
import redis

from sadik.testing import Cluster
from tests.system.cluster_harness import ClusterNode, encode, get, read_reply, running

REFUSED = b"-OOM the memory is full"


def fill(node: ClusterNode, value: bytes = b"v") -> None:
    """Write new keys on one connection, until the node has refused them for a second."""
    request = encode(b"MSET", *(word for at in range(500) for word in (b"######:%d" % at, value)))
    refused = 0
    with node.connect() as client, client.makefile("rb") as replies:
        for number in range(20_000):
            client.sendall(request.replace(b"######", b"%06d" % number))
            reply = read_reply(replies)
            refused = 0 if reply == b"+OK" else refused + 1
            if refused:
                assert reply.startswith(REFUSED)
                if refused == 10:
                    return
                time.sleep(0.1)
    pytest.fail("the node has no limit")


def check_full_node_degrades_gracefully(node: ClusterNode) -> None:
    """A full node reports it, serves reads and deletes, and accepts writes again after a flush."""
    overview = json.loads(get(node, "/v1/overview"))
    report = overview["nodes"][0]["report"]
    assert report["status"]["writable"]
    assert 0.8 < report["memory_bytes"] / report["status"]["memory_max_bytes"] < 1.25
    assert any("memory" in problem["text"] for problem in overview["troubles"])
    assert node.command(b"EXISTS", b"000000:1") == node.command(b"DEL", b"000000:1") == b":1"
    # Refused values must not stay in memory.
    for _ in range(30):
        node.command(b"SET", b"large", bytes(1 << 20))
    assert node.command(b"FLUSHDB") == b"+OK"
    deadline = time.monotonic() + 60
    while (reply := node.command(b"SET", b"k", b"v")) != b"+OK":
        assert reply.startswith(REFUSED)
        assert time.monotonic() < deadline
        time.sleep(0.1)


@pytest.mark.parametrize(
    ("options", "value_bytes"),
    [
        ("--memory-max 72mb", 1),
        ("--memory-max 72Mi --engine memory", 4000),
        pytest.param("--memory-max 144m --processes 2 --process-ports 0", 1, marks=pytest.mark.torture),
    ],
)
def test_a_node_at_its_memory_limit_degrades_gracefully(
    tmp_path: Path, options: str, value_bytes: int
) -> None:
    with running(tmp_path, options.split()) as node:
        fill(node, b"v" * value_bytes)
        check_full_node_degrades_gracefully(node)


def test_a_node_stays_within_its_ulimit(tmp_path: Path) -> None:
    with running(tmp_path, ()) as node:
        # numpy's libraries reserve address space for each core.
        idle_kib = int(Path(f"/proc/{node.pid}/status").read_text().split("VmData:")[1].split()[0])
    script = f'ulimit -d $(({idle_kib} + 64000)) && exec "$@"'
    with running(tmp_path, (), "sh", "-c", script, "sh") as node:
        fill(node)
        with node.connect() as client, client.makefile("rb") as replies:
            client.sendall(encode(b"SET", b"large", bytes(63 << 20)) + encode(b"PING"))
            assert read_reply(replies).startswith(b"-LIMIT the node has no memory")
            assert read_reply(replies) == b"+PONG"
        check_full_node_degrades_gracefully(node)


@pytest.mark.torture
def test_deletes_free_memory_once_their_tombstones_are_purged(tmp_path: Path) -> None:
    """Half of the keys are deleted, which must free a third of the memory that all of them took."""

    def used_bytes() -> float:
        return float(get(node, "/metrics").split("\nsadik_memory_bytes ")[1].split()[0])

    with running(tmp_path, ["--memory-max", "80mb"]) as node:
        idle = used_bytes()
        fill(node)
        full = used_bytes()
        for number in range(int(node.command(b"DBSIZE")[1:]) // 1000):
            node.command(b"DEL", *(b"%06d:%d" % (number, at) for at in range(500)))
        deadline = time.monotonic() + 300
        while used_bytes() > full - (full - idle) / 3:
            assert time.monotonic() < deadline
            time.sleep(1)
        for number in range(100):
            words = [word for at in range(500) for word in (b"new %d:%d" % (number, at), b"v")]
            assert node.command(b"MSET", *words) == b"+OK"


def test_tombstones_that_fill_the_memory_are_counted_and_reported() -> None:
    with Cluster(3, options=["--memory-max", "90MiB"]) as cluster:
        cluster.kill("n3")
        nodes, jobs = [cluster.nodes[name] for name in ("n1", "n2")], 0

        def text(node, path):
            with urlopen(f"http://{node.http}{path}") as answer:
                return answer.read().decode()

        def metric(node, name):
            return float(text(node, "/metrics").split(f"\nsadik_{name} ")[1].split()[0])

        with redis.Redis.from_url(f"redis://{nodes[0].resp}") as client, suppress(redis.OutOfMemoryError):
            while jobs < 2_000_000:
                with suppress(redis.BusyLoadingError):
                    client.rpush("queue", *["job"] * 500)
                    jobs += len(client.lpop("queue", 500))
                if jobs % 5000 == 0 and metric(nodes[0], "memory_bytes") > 0.87 * (90 << 20):
                    break
        assert not metric(nodes[0], "memory_full")
        assert metric(nodes[0], "tombstones") == pytest.approx(jobs, abs=1000)
        assert "tombstones, which cannot all be purged" in text(nodes[0], "/v1/overview"), jobs


def test_refused_and_abandoned_uploads_leave_the_memory_flat(tmp_path: Path) -> None:
    value = bytes(2 << 20)

    def refuse(node: ClusterNode) -> None:
        assert node.request("PUT", "/v1/kv/files/k", body=value, headers={"If-None-Match": "*"})[0] == 412
        assert node.request("PUT", "/v1/kv/0/k", body=value, headers={"X-Sadik-Context": "no"})[0] == 400
        assert node.command(b"APPEND", b"set", value).startswith(b"-WRONGTYPE")
        with node.connect() as client:
            client.sendall(encode(b"SET", b"k", value)[:-10])

    with running(tmp_path / "data", ["--peer", "127.0.0.1:0"]) as node:
        node.document("PUT", "/v1/buckets/files", {"consistent": True})
        assert node.request("PUT", "/v1/kv/files/k", body=b"v")[0] == 204
        node.command(b"SADD", b"set", b"a")
        refuse(node)
        before = node.resident_bytes("RssAnon")
        for _ in range(40):
            refuse(node)
            assert node.resident_bytes("RssAnon") - before < 20 * len(value)
