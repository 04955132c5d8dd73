"""An operator grows a cluster whose programs assume a single Redis, and is advised to set ``together``."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest
import redis

from tests.system import processes
from tests.system.apps.programs import fetch_package, output_of
from tests.system.cluster_harness import Cluster, HttpProblem, wait_until

pytestmark = [pytest.mark.deep, pytest.mark.timeout(400)]

FIX = "bucket set 0 together=true"
"""A printed command has the options that reach the node between `sadik` and these words."""
SCRIPT = "return redis.call('INCR', KEYS[1]) + redis.call('INCR', KEYS[2])"
LOCKS = """
import json, sys, threading, redis, redis_lock

def work(port):
    client = redis.Redis("127.0.0.1", int(port))
    for _ in range(10):
        with redis_lock.Lock(client, "report", expire=60):
            client.set("count", int(client.get("count") or 0) + 1)

threads = [threading.Thread(target=work, args=[port]) for port in sys.argv[1:]]
[one.start() for one in threads], [one.join() for one in threads]
client = redis.Redis("127.0.0.1", int(sys.argv[1]))
print(json.dumps([int(client.get("count")), client.exists("lock:report")]))
"""


def sadik(node, *arguments, code=0):
    command = [sys.executable, "-m", "sadik.cli.main", "--node", f"{node.host}:{node.http_port}", *arguments]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert code is None or result.returncode == code, result.stdout + result.stderr
    return " ".join((result.stdout + result.stderr).split())


def test_the_plan_the_error_and_the_doctor_name_the_command_that_fixes_multi_key_use(tmp_path):
    with Cluster.form(tmp_path, 3) as cluster, redis.Redis(port=cluster[1].resp_port) as client:
        client.mset({f"key:{number}": number for number in range(2000)})
        assert client.eval(SCRIPT, 2, "a", "b") == 2
        assert FIX not in sadik(cluster[0], "doctor", code=None)
        cluster.add().start()
        wait_until(lambda: cluster[0].members().get("n4") == "alive", 30, "n4 is a member")
        assert FIX in sadik(cluster[0], "join", "n4")
        with pytest.raises(HttpProblem, match=FIX):
            cluster.commit(cluster[0].layout()["version"] + 1)
        cluster.commit(cluster[0].layout()["version"] + 1, force=True)
        with pytest.raises(redis.ResponseError, match=FIX):
            client.eval(SCRIPT, 2, "a", "b")
        wait_until(lambda: FIX in sadik(cluster[3], "doctor", code=None), 30, "the doctor warns")

        assert "together yes" in sadik(cluster[3], *FIX.split())
        assert client.eval(SCRIPT, 2, "a", "b") == 4
        assert (client.dbsize(), client.get("key:1999")) == (2002, b"1999")
        wait_until(lambda: FIX not in sadik(cluster[3], "doctor", code=None), 30, "the doctor is content")
        (shown,) = cluster[0].document("GET", "/v1/overview")["together"]
        assert (shown["bucket"], shown["keys"], len(shown["nodes"]), shown["outgrows"]) == ("0", 2002, 3, "")

        assert sadik(cluster[2], "bucket", "remove", "0") == "0 is removed"
        assert json.loads(sadik(cluster[0], "--json", "bucket", "list"))["buckets"] == []
        assert client.get("key:1") is None
        assert "no such bucket" in sadik(cluster[2], "bucket", "remove", "0", code=1)


def test_a_restart_with_more_processes_warns_about_the_bucket(tmp_path):
    with Cluster.form(tmp_path, 1, options=processes.options(1)) as cluster:
        node = cluster[0]
        with redis.Redis(port=node.resp_port) as client:
            assert client.eval(SCRIPT, 2, "a", "b") == 2
        node.stop()
        node.options = processes.options(2)
        node.start()
        wait_until(lambda: FIX in node.log.read_text(), processes.TIMEOUT_S, "the log warns")


def test_python_redis_lock_in_a_strongly_consistent_single_partition_bucket(tmp_path, tmp_path_factory):
    library = fetch_package("python-redis-lock==4.0.0", tmp_path_factory.mktemp("lock"))
    with Cluster.form(tmp_path, 3) as cluster:
        sadik(cluster[0], "bucket", "set", "0", "consistent=true", "together=true")
        ports = [node.resp_port for node in cluster.nodes]
        assert output_of(sys.executable, "-c", LOCKS, *ports, PYTHONPATH=library) == [30, 0]
