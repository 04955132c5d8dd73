"""Real clients against a real node: a user's first sessions must work as documented."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest
import redis

from sadik.client import SyncClient
from tests.system.apps.conftest import needs_package
from tests.system.cluster_harness import ClusterNode
from tests.system.command_lines import cli, curl
from tests.system.conftest import NodeStarter, needs

pytestmark = pytest.mark.deep


@needs("redis-cli")
def test_redis_cli_session(node: ClusterNode) -> None:
    """The README's first session."""
    assert cli(node, "set", "greeting", "hello") == "OK"
    assert cli(node, "get", "greeting") == "hello"
    assert cli(node, "append", "greeting", " world") == "11"
    assert cli(node, "expire", "greeting", "100") == "1"
    assert 0 < int(cli(node, "ttl", "greeting")) <= 100
    assert cli(node, "-3", "mget", "greeting", "nothing").splitlines()[0] == "hello world"
    assert cli(node, "-n", "2", "get", "greeting") == ""
    assert cli(node, "dbsize") == "1"
    assert cli(node, "--scan") == "greeting"
    assert cli(node, "del", "greeting", "nothing") == "1"
    assert cli(node, "get", "greeting") == ""
    assert cli(node, "dbsize") == "0"


@needs("redis-benchmark")
def test_redis_benchmark_runs(node: ClusterNode) -> None:
    """redis-benchmark exits with 1 on any error reply. Without ``-r`` all requests hit one key."""
    for extra in ([], ["-r", "1000"], ["-P", "16"]):
        subprocess.run(
            [
                "redis-benchmark",
                "-p",
                str(node.resp_port),
                "-t",
                "ping,set,get,mset",
                "-n",
                "2000",
                "-q",
                *extra,
            ],
            check=True,
            capture_output=True,
            timeout=60,
        )


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py(node: ClusterNode, protocol: int) -> None:
    """The handshake of redis-py 8, pipelines, binary keys and the types it converts."""
    client = redis.Redis(port=node.resp_port, protocol=protocol, client_name="test", db=3)
    assert client.ping()
    key = bytes(range(256))
    assert client.set(key, b"\x00\r\n\xff", ex=60)
    assert client.get(key) == b"\x00\r\n\xff"
    assert client.set(key, b"other", nx=True) is None
    assert client.set(key, b"other", xx=True, get=True) == b"\x00\r\n\xff"
    with client.pipeline(transaction=False) as pipeline:
        for number in range(300):
            pipeline.set(f"k{number}", number)
            pipeline.get(f"k{number}")
        assert pipeline.execute() == [reply for number in range(300) for reply in (True, b"%d" % number)]
    with client.pipeline(transaction=True) as pipeline:
        pipeline.mset({"a": 1, "b": 2}).expire("a", 10).get("b").select(4).set("elsewhere", 1)
        assert pipeline.execute() == [True, True, b"2", True, True]
    assert client.dbsize() == 1
    client.select(3)
    assert sorted(client.scan_iter(match="k1*", count=10)) == sorted(
        f"k{number}".encode() for number in range(300) if str(number).startswith("1")
    )
    assert client.info()["redis_version"] == "7.4.0"
    assert client.flushdb()
    assert client.dbsize() == 0
    assert client.get("a") is None
    with pytest.raises(redis.ResponseError, match="SWAPDB"):
        client.execute_command("SWAPDB", "0", "1")
    assert client.ping()
    client.close()


@needs("curl")
def test_curl_session(node: ClusterNode) -> None:
    """The README's HTTP session: siblings are shown, a context replaces them."""
    assert (
        curl(node, "/v1/kv/carts/ann", "-X", "PUT", "-d", "milk", "-H", "content-type: text/plain")[0] == 204
    )
    assert (
        curl(node, "/v1/kv/carts/ann", "-X", "PUT", "-d", "bread", "-H", "content-type: text/plain")[0] == 204
    )
    status, headers, body = curl(node, "/v1/kv/carts/ann", "-H", "accept: application/json")
    assert status == 300
    siblings = json.loads(body)["siblings"]
    assert len(siblings) == 2
    context = headers["x-sadik-context"]
    status, headers, _ = curl(
        node, "/v1/kv/carts/ann", "-X", "PUT", "-d", "milk, bread", "-H", f"X-Sadik-Context: {context}"
    )
    assert status == 204
    assert headers["x-sadik-context"] != context
    assert curl(node, "/v1/kv/carts/ann")[2] == "milk, bread"
    status, headers, _ = curl(
        node, "/v1/kv/carts/ann", "-X", "DELETE", "-H", f"X-Sadik-Context: {headers['x-sadik-context']}"
    )
    assert status == 204
    status, headers, _ = curl(node, "/v1/kv/carts/ann")
    assert status == 404
    assert headers["x-sadik-context"]
    assert curl(node, "/v1/kv/carts/ann", "-X", "PUT", "-d", "x", "-H", "X-Sadik-Context: nonsense")[0] == 400
    assert curl(node, "/health")[0] == 200
    assert curl(node, "/ready")[0] == 200
    assert "sadik_storage_keys" in curl(node, "/metrics")[2]
    assert json.loads(curl(node, "/v1/status")[2])["ready"] is True


@needs("curl")
def test_resp_and_http_show_the_same_data(node: ClusterNode) -> None:
    """RESP database n is bucket "n"; keys are any bytes on both."""
    client = redis.Redis(port=node.resp_port)
    client.set(b"\x00/%2F \xff", b"value")
    status, _, body = curl(node, "/v1/kv/0/%00%2F%252F%20%FF")
    assert (status, body) == (200, "value")
    assert curl(node, "/v1/kv/0/new", "-X", "PUT", "-d", "by http")[0] == 204
    assert client.get("new") == b"by http"
    context, values = client.execute_command("SADIK.GET", "new")
    assert [value[0] for value in values] == [b"by http"]
    assert client.execute_command("SADIK.PUT", "new", context, "again")
    # The first context is stale now, because its version was replaced. So this write creates a sibling, and
    # returns no context.
    assert client.execute_command("SADIK.PUT", "new", context, "concurrent") is None
    assert curl(node, "/v1/kv/0/new")[0] == 300
    client.set("new", "one")
    assert curl(node, "/v1/kv/0/new")[2] == "one"
    client.close()


NAMED = """
import sys
from celery import Celery
from django.conf import settings

url = sys.argv[1]
backend = "django.core.cache.backends.redis.RedisCache"
settings.configure(CACHES={"default": {"BACKEND": backend, "LOCATION": url}})
from django.core.cache import cache
cache.set("by-django", 1)
assert cache.get("by-django") == 1
Celery(backend=url).backend.store_result("by-celery", 1, "SUCCESS")
"""


@needs_package("django")
@needs_package("celery")
@pytest.mark.parametrize("is_guarded", [False, True], ids=["open", "users"])
def test_a_url_names_the_bucket_of_a_whole_pool(
    start_node: NodeStarter, tmp_path: Path, is_guarded: bool
) -> None:
    """Applications are configured with only a URL. Regression: SADIK.USE silently applied to one
    connection."""
    name, password = "default", ":any"
    if is_guarded:
        (tmp_path / "secret").write_text("correct horse battery")
        node = start_node("--secret-file", str(tmp_path / "secret"))
        new_user = {"action": "add", "name": "ann", "password": "long enough", "write": ["carts"]}
        options = ("-u", ":correct horse battery", "-H", "Content-Type: application/json")
        assert curl(node, "/v1/users", "-d", json.dumps(new_user), *options)[0] == 200
        name, password = "ann", ":long%20enough"
    else:
        node = start_node()
    url = f"redis://{name}~carts{password}@127.0.0.1:{node.resp_port}"
    pool = redis.ConnectionPool.from_url(url)
    held = [pool.get_connection() for _ in range(3)]
    for connection in held:
        pool.release(connection)
    clients = [redis.Redis(connection_pool=pool, single_connection_client=True) for _ in range(4)]
    for number, client in enumerate(clients):
        client.set(f"by-redis-py-{number}", 1)
    subprocess.run([sys.executable, "-c", NAMED, url], check=True, timeout=60)
    with SyncClient([url]) as client:
        client.put("by-sadik", b"1")
    found = {key.partition(b"by-")[2] for key in clients[0].keys("*")}
    assert found == {b"django", b"celery", b"sadik", *(b"redis-py-%d" % number for number in range(4))}
    if is_guarded:
        with pytest.raises(redis.exceptions.NoPermissionError):
            redis.Redis.from_url(url.replace("~carts", "~others")).get("a")
    for client in clients:
        client.close()
    pool.disconnect()


def test_clients_must_present_the_secret(start_node: NodeStarter, tmp_path: object) -> None:
    """Without the secret, neither Redis clients nor HTTP clients can read or write."""
    secret = f"{tmp_path}/secret"
    with open(secret, "w", encoding="ascii") as file:
        file.write("correct horse battery\n")
    node = start_node("--secret-file", secret)
    with pytest.raises(redis.AuthenticationError):
        redis.Redis(port=node.resp_port).get("a")
    client = redis.Redis(port=node.resp_port, password="correct horse battery")
    assert client.set("a", 1)
    assert curl(node, "/v1/kv/0/a")[0] == 401
    assert curl(node, "/v1/kv/0/a", "-H", "Authorization: Bearer correct horse battery")[2] == "1"
    client.close()
