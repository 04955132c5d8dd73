"""Real processes that share their node's ports, in a cluster that is administered by whole nodes."""

from __future__ import annotations

import os
import re
import signal
import socket
import time
import urllib.request
from pathlib import Path

import pytest
import redis

from sadik.client import SyncClient
from tests.certificates import Authority
from tests.system.backups import content
from tests.system.cluster_harness import Cluster, HttpProblem, free_ports, wait_until
from tests.system.cluster_load import Load, missing, value_of
from tests.system.command_lines import sadik
from tests.system.processes import TIMEOUT_S, children, entry, is_gone, kill_whole, live_processes, options

pytestmark = [pytest.mark.deep, pytest.mark.timeout(400)]

KEYS = [b"key%d" % number for number in range(500)]


def test_clients_of_the_nodes_ports_reach_all_processes(tmp_path: Path) -> None:
    probe, slots = free_ports(2)
    extra_options = [
        "--probe",
        f"127.0.0.1:{probe}",
        "--resp-cluster",
        f"127.0.0.1:{slots}",
        "--drain-timeout-ms",
        "5m",
    ]
    wrapper = ["env", f"NOTIFY_SOCKET={tmp_path}/notify"]
    with (
        Cluster(tmp_path, 1, options=[*options(2), *extra_options]) as cluster,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager,
    ):
        manager.bind(f"{tmp_path}/notify")
        node = cluster[0]
        node.wrapper = wrapper
        node.start()
        # All 40 reach the same process once in 2**39 runs.
        infos = [node.command(b"INFO", b"server") for _ in range(40)]
        assert len({re.search(rb"process_id:(\d+)", info)[1] for info in infos}) == 2
        assert all(b"tcp_port:%d\r\n" % node.resp_port in info for info in infos)
        assert all(node.metric("sadik_resp_connections_total", process=number) > 0 for number in "12")
        assert node.metric("sadik_processes_live", process="2") == 2
        assert entry(node, "n1")["resp"] == f"{node.host}:{node.resp_port}"
        with urllib.request.urlopen(f"http://127.0.0.1:{probe}/ready", timeout=TIMEOUT_S) as answer:
            assert answer.status == 200

        # The Python client goes to the process of each key.
        with SyncClient([f"{node.host}:{node.resp_port}"]) as client:
            for key in KEYS:
                client.put(key, b"v")
        assert node.document("GET", "/v1/status")["keys"] == len(KEYS)
        with redis.RedisCluster(node.host, slots) as masters:
            assert len(masters.get_primaries()) == 2
            assert masters.mget_nonatomic(KEYS) == [b"v"] * len(KEYS)
            assert masters.dbsize(target_nodes=masters.PRIMARIES) == len(KEYS)

        # A stopping process keeps its links until the other one has answered its own clients.
        slow, fast = children(node)
        os.kill(slow, signal.SIGSTOP)
        assert node.process is not None
        node.process.terminate()
        wait_until(lambda: "[2] stopping" in node.log_tail(), TIMEOUT_S, "the second process stops")
        for _ in range(20):
            time.sleep(0.05)
            assert not is_gone(fast)
        os.kill(slow, signal.SIGCONT)
        assert node.process.wait(TIMEOUT_S) == 0
        manager.setblocking(False)
        assert [manager.recv(99), manager.recv(99)] == [b"READY=1", b"STOPPING=1"]
        with pytest.raises(BlockingIOError):
            manager.recv(99)


def test_an_operator_deals_with_whole_nodes(tmp_path: Path) -> None:
    with Cluster(tmp_path / "nodes", 3, options=options(2)) as cluster:
        first, second, third = cluster.nodes
        third.options = options(None)
        # One template for all machines: the founder waits for the first commit.
        for node in cluster.nodes:
            cluster.seed_from(node, *cluster.nodes)
        cluster.start()
        for name in ("n1", "n2"):
            wait_until(
                lambda name=name: len(live_processes(first, name)) == 2, TIMEOUT_S, "both processes are there"
            )
        cluster.join(cluster.nodes)
        assert set(first.pipeline([(b"SET", key, value_of(key)) for key in KEYS])) == {b"+OK"}
        for document in first.explain(KEYS[:50]):
            primaries = [replica["node"] for replica in document["replicas"] if replica["role"] == "primary"]
            assert sorted(name.partition("~")[0] for name in primaries) == ["n1", "n2", "n3"]
        assert [(node["node"], node["partitions"]) for node in first.layout()["nodes"]] == [
            (name, 64) for name in ("n1", "n2", "n3")
        ]

        backup = sadik(first, "backup", tmp_path / "backup")
        assert (backup["nodes"], backup["missing"]) == (["n1", "n2", "n3"], [])
        assert sadik(first, "verify", tmp_path / "backup")["records"] >= 2 * len(KEYS)
        assert len(content(tmp_path / "backup")) == len(KEYS)
        with pytest.raises(HttpProblem, match="required for a multi-process node"):
            second.document("POST", "/v1/checkpoints", {"of": "log"})

        wait_until(lambda: first.document("GET", "/v1/can-stop?node=n2"), TIMEOUT_S, "n2 may stop")
        with Load([first, third], b"load", rate=300) as load:
            kill_whole(second)
            load.wait_for(100)
        assert len(content(second.directory)) > 0.75 * len(KEYS), "each process has half of the keys"
        second.wipe()
        second.start()
        wait_until(lambda: len(live_processes(first, "n2")) == 2, TIMEOUT_S, "n2 is back")
        count = len(KEYS) + len(load.acknowledged())
        wait_until(lambda: second.document("GET", "/v1/status")["keys"] >= count, TIMEOUT_S, "n2 is filled")

        plan = sadik(first, "leave", "n2")
        cluster.commit(plan["version"], within_s=TIMEOUT_S)
        wait_until(lambda: second.document("POST", "/v1/leave", {}), TIMEOUT_S, "n2 leaves")
        wait_until(lambda: entry(third, "n2")["state"] == "left", TIMEOUT_S, "all its processes have left")
        assert missing(third, [*KEYS, *load.acknowledged()]) == []


def test_processes_with_tls_a_secret_and_lmdb(tmp_path: Path) -> None:
    pytest.importorskip("lmdb")
    authority, secret = Authority(tmp_path), "0123456789abcdef"
    (tmp_path / "secret").write_text(secret)
    extra_options = [
        *authority.issue().options(authority.files.cert),
        "--secret-file",
        str(tmp_path / "secret"),
    ]
    with Cluster(tmp_path, 1, options=[*options(2), *extra_options, "--engine", "lmdb"]) as cluster:
        node = cluster[0].start()
        url = f"rediss://:{secret}@{node.host}:{node.resp_port}"
        for number in range(8):
            with redis.Redis.from_url(url, ssl_ca_certs=authority.files.cert) as client:
                assert client.incr("connections") == number + 1
                assert client.mset(dict.fromkeys(KEYS, number))
        assert node.command(b"GET", b"connections").startswith(b"-ERR this node speaks TLS")
