"""Three real nodes with default settings serve through every interface while one of them is down."""

from __future__ import annotations

from urllib.request import urlopen

import redis

from sadik.testing import Cluster


def connect(node):
    host, _, port = node.resp.rpartition(":")
    return redis.Redis(host, int(port), decode_responses=True, retry=None)


def test_acknowledged_writes_survive_the_loss_of_a_node():
    with Cluster() as cluster:
        n1, n2, n3 = cluster.nodes.values()
        cluster.client.put("greeting", b"hello")
        with connect(n1) as client:
            assert client.hset("cart:ann", "milk", "2") == 1
            assert client.rpush("jobs", "first", "second") == 2

        cluster.kill("n3")
        with connect(n2) as client:
            assert client.hincrby("cart:ann", "milk", 1) == 3
            assert client.eval("return redis.call('LPOP', KEYS[1])", 1, "jobs") == "first"

        cluster.restart("n3")
        cluster.kill("n1")
        with connect(n3) as client:
            assert client.hgetall("cart:ann") == {"milk": "3"}
            assert client.lrange("jobs", 0, -1) == ["second"]
        with urlopen(f"http://{n3.http}/v1/kv/0/greeting", timeout=30) as response:
            assert response.read() == b"hello"
