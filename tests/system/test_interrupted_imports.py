"""Imports of every type and source are stopped at random points, while clients read.

Each key must have its old or its new state afterwards. The only exception is a collection that needs several
commits, if its node crashes: it may have elements of both states, but keeps all the old ones.
"""

from __future__ import annotations

import random
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import contextmanager, suppress
from itertools import count

import pytest
import redis

from sadik.commands.handlers.datatypes.whole_collections import WHOLE_BYTES
from sadik.testing import Cluster
from tests.system.cluster_harness import wait_until

KINDS = ("string", "set", "hash", "zset", "list", "stream")
FAULTS = ("SIGKILL", "SIGINT", "SIGTERM", "quota", "crash")
LARGE = "large"
_PADDING = WHOLE_BYTES // 200
_UPLOADING = (
    "from sadik.cli import main; from sadik.cli.transfer import line_requests; "
    "line_requests._REQUEST_BYTES = 2 << 20; raise SystemExit(main.main())"
)
_SIZES = {
    "set": "scard",
    "hash": "hlen",
    "zset": "zcard",
    "list": "llen",
    "stream": "xlen",
    "string": "strlen",
}


def connect(node):
    return redis.Redis.from_url(f"redis://{node.resp}", protocol=2, socket_timeout=30, retry=None)


def command(node, *arguments, uploads=False):
    """The command line. With ``uploads``, keys above 2 MiB are uploaded in parts, as behind a proxy."""
    program = ["-c", _UPLOADING] if uploads else ["-m", "sadik.cli.main"]
    return [sys.executable, *program, "--node", node.http, *map(str, arguments)]


def sadik(node, *arguments):
    result = subprocess.run(command(node, *arguments), capture_output=True, text=True, timeout=300)
    assert result.returncode == 0, result.stderr


def write(client, key, kind, numbers):
    texts = [b"%d" % number + b"." * (_PADDING if key == LARGE else 100) for number in numbers]
    with client.pipeline(transaction=False) as pipeline:
        if kind == "string":
            pipeline.set(key, b"".join(texts))
        for number, text in zip(numbers, texts, strict=True):
            match kind:
                case "set":
                    pipeline.sadd(key, text)
                case "hash":
                    pipeline.hset(key, number, text)
                case "zset":
                    pipeline.zadd(key, {text: number})
                case "list":
                    pipeline.rpush(key, text)
                case "stream":
                    pipeline.xadd(key, {"n": text}, f"{number + 1}-1")
        pipeline.execute()


def content(client, key):
    """The type of a key, and its elements."""
    kind = client.type(key).decode()
    read = {
        "none": list,
        "string": lambda: [client.get(key)],
        "set": lambda: sorted(client.smembers(key)),
        "hash": lambda: sorted(client.hscan_iter(key, count=20 if key == LARGE else 1000)),
        "zset": lambda: client.zrange(key, 0, -1),
        "list": lambda: client.lrange(key, 0, -1),
        "stream": lambda: [fields[b"n"] for _, fields in client.xrange(key)],
    }
    return kind, read[kind]()


@contextmanager
def reading(node, min_sizes):
    """Read key sizes continuously. Fails if a key has fewer elements than both its old and its new state."""
    stopped, short = threading.Event(), []

    def read():
        with connect(node) as client:
            while not stopped.wait(0.002):
                key, (kind, size) = random.choice([*min_sizes.items()])
                with suppress(redis.RedisError):
                    if (found := getattr(client, _SIZES[kind])(key)) < size:
                        short.append((key, found))

    reader = threading.Thread(target=read)
    reader.start()
    try:
        yield
    finally:
        stopped.set()
        reader.join()
    assert short == []


class ImportScenario:
    """A cluster with an old state, and a backup, JSON Lines and an RDB file of a new state."""

    def __init__(self, cluster, directory, client):
        self.cluster, self.directory, self.client = cluster, directory, client
        self.node = cluster.nodes["n1"]
        plan = {
            f"{kind}{size}{old}": (kind, size, old)
            for kind in KINDS
            for size in (3, 2500)
            for old in range(3)
        }
        plan[LARGE] = "hash", 210, 0
        for key, (kind, size, _) in plan.items():
            write(client, key, kind, range(1, size + 1))
        self.new = self.contents(plan)
        sadik(self.node, "backup", directory / "backup")
        for name in ("new.json", "new.rdb"):
            sadik(self.node, "export", 0, "--output", directory / name)
        client.flushdb()
        for key, (kind, size, old) in plan.items():
            # The old key has the same type, or another one, or is missing.
            if old < 2:
                other = KINDS[KINDS.index(kind) - old]
                write(client, key, other, range(size + 1, size + 3 + size // 50))
        self.old = self.contents(plan)
        self.least = {key: (kind, 2 + size // 50) for key, (kind, size, old) in plan.items() if not old}
        sadik(self.node, "backup", directory / "old")

    def contents(self, keys):
        return {key: content(self.client, key) for key in keys}

    def reset(self, source):
        """Restore the old state. Returns it, and the expected state after a complete import of ``source``."""
        self.client.flushdb()
        sadik(self.node, "import", self.directory / "old", "--from-bucket", 0)
        old, new = dict(self.old), dict(self.new)
        for key, (kind, elements) in self.old.items() if source == "new.json" else ():
            # These lines add elements. They do not replace a key of another type.
            if kind == new[key][0] in ("set", "hash", "zset", "stream"):
                joined = new[key][1] + elements
                new[key] = kind, sorted(joined) if kind in ("set", "hash") else joined
            elif kind == new[key][0] == "list":
                new[key] = kind, new[key][1] + elements
            elif new[key][0] != "string":
                self.client.delete(key)
                old[key] = "none", []
        return old, new

    def interrupt(self, source, fault, after_s, uploads=True):
        """Run an import, and apply a fault after some time. Returns its exit status."""
        options = ["--from-bucket", 0] if source == "backup" else []
        words = command(self.node, "import", self.directory / source, *options, uploads=uploads)
        with subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            with suppress(subprocess.TimeoutExpired):
                process.wait(after_s)
            if fault == "quota":
                self.client.execute_command("SADIK.BUCKET", "SET", '{"bytes_max": 1000}')
            elif fault == "crash":
                self.cluster.kill("n1")
                process.kill()
                self.cluster.restart("n1")
            elif fault:
                process.send_signal(signal.Signals[fault])
            status = process.wait(300)
        if fault == "quota":
            self.client.execute_command("SADIK.BUCKET", "SET", '{"bytes_max": null}')
        return status


@pytest.mark.parametrize(
    "points", [pytest.param(5, marks=pytest.mark.deep), pytest.param(200, marks=pytest.mark.torture)]
)
def test_no_key_is_left_truncated_or_absent(tmp_path, points):
    rng, outcomes, took_s = random.Random(points), Counter(), {}
    with Cluster() as cluster, connect(cluster.nodes["n2"]) as client:
        scene = ImportScenario(cluster, tmp_path, client)
        for source in ("backup", "new.json", "new.rdb"):
            _, new = scene.reset(source)
            start_s = time.monotonic()
            assert scene.interrupt(source, None, 300) == 0
            took_s[source] = time.monotonic() - start_s
            assert scene.contents(new) == new
            assert client.dbsize() == len(new)
        for point in range(points):
            source, fault = [*took_s][point % 3], FAULTS[point % len(FAULTS)]
            old, new = scene.reset(source)
            with reading(cluster.nodes["n3"], scene.least):
                # A quota takes about a second to reach all nodes.
                status = scene.interrupt(
                    source,
                    fault,
                    rng.uniform(0 if fault == "quota" else 0.15, 0.95) * took_s[source],
                    uploads=point % 2,
                )
            written = check(scene, old, new, fault, status)
            outcomes[fault, "some" if 0 < written < len(new) else "all or none"] += 1
    print(sorted(outcomes.items()))
    assert points < 50 or all(outcomes[fault, "some"] for fault in FAULTS)


def check(scene, old, new, fault, status):
    """Wait until the node has finished its requests, and check all keys. Returns the number of new ones."""
    found = {}

    def is_old_or_new():
        try:
            found.update(scene.contents(new))
        except redis.ResponseError as error:
            # A request that is still running can change a key's type between TYPE and the read.
            if "WRONGTYPE" not in str(error):
                raise
            raise AssertionError(error) from error
        wrong = [key for key in new if found[key] not in (old[key], new[key])]
        return wrong == [] or (wrong == [LARGE] and fault == "crash")

    wait_until(is_old_or_new, 30, f"each key is old or new after {fault}")
    assert {*old[LARGE][1]} <= {*found[LARGE][1]} or found[LARGE] == new[LARGE]
    assert status or found == new
    return sum(found[key] == new[key] for key in new)


@pytest.mark.deep
def test_a_full_node_keeps_its_keys_and_the_dry_run_warns(tmp_path):
    keys = [f"user:{number}" for number in range(2000)]
    with (
        Cluster(1, options=["--memory-max", "80MiB"]) as cluster,
        connect(node := cluster.nodes["n1"]) as client,
    ):
        for key in keys:
            client.hset(key, mapping={"name": "x" * 200, "visits": 1})
        sadik(node, "backup", tmp_path / "backup")
        sadik(node, "export", 0, "--output", tmp_path / "keys.rdb")
        refusals, numbers = 0, count()
        while refusals < 10:
            try:
                client.mset({f"junk:{next(numbers)}": 1 for _ in range(1000)})
            except redis.ResponseError:
                refusals += 1
                time.sleep(0.3)
        for source in ([tmp_path / "backup", "--from-bucket", 0], [tmp_path / "keys.rdb", "--force"]):
            for options, text in ((["--dry-run"], "--memory-max is 80 MiB"), ([], "the memory is full")):
                words = command(node, "import", *source, *options)
                result = subprocess.run(words, capture_output=True, text=True, timeout=120)
                assert text in result.stderr
            assert (result.returncode, "nothing was done" in result.stderr) == (1, False)
            assert client.exists(*keys) == len(keys)
