"""Three nodes get what RedisShake would send for a real server, and end with the server's contents.

RedisShake first copies each key, with RESTORE or with commands such as HSET. Then it forwards each new write.
It uses one pipeline, and stops at any error. These tests read such commands from the server's append-only
file, so they do not need RedisShake.
"""

from __future__ import annotations

import random
import re
import time
from contextlib import suppress
from pprint import pformat

import pytest
from redis import ResponseError

from sadik.client.replies import Parser
from sadik.testing import Cluster
from tests.commands.walk import FORMS, NEWER_FORMS, Walk, forms_in
from tests.rdb.samples import VERSIONS, connect, contents, fill, server, signed

pytestmark = [pytest.mark.deep, pytest.mark.parametrize("version", VERSIONS)]

FLAGS = "--appendonly", "yes", "--appendfsync", "always", "--aof-use-rdb-preamble", "no"
REWRITTEN = """
    XADD s * a b | XADD s * a b | XADD s (MAXLEN ~ 9|MINID ~ 5|MAXLEN 20) * a b | XTRIM s MAXLEN ~ 12
    XGROUP CREATE s (g|h) (0|$) MKSTREAM | XGROUP (CREATECONSUMER|DELCONSUMER) s h (ann|bob)
    XREADGROUP GROUP (g|h) (ann|bob) COUNT (1|3) (NOACK|||) STREAMS s > | XGROUP SETID s h ID
    XREADGROUP GROUP g (ann|bob) COUNT 2 STREAMS s > | XACK s (g|h) ID | XDEL s ID
    XCLAIM s (g|h) (ann|bob) 0 ID (JUSTID|FORCE|) | XAUTOCLAIM s (g|h) ann 0 0 COUNT 2
    XDELEX s (KEEPREF|DELREF|ACKED) IDS 1 ID | XACKDEL s g (KEEPREF|DELREF|ACKED) IDS 1 ID
    SADD p a b c d e | SPOP p (2|) | GEOADD places 13.4 52.5 (a|b) | PUBLISH channel text
    SET v (1|2) (IFEQ 1|) | DELEX v IFEQ 1 | MOVE (p|v) 1 | COPY (p|v) copy DB 1 REPLACE
    INCRBYFLOAT float 0.1 | HINCRBYFLOAT floats a 0.1
"""
"""More commands that a server may rewrite for replication. Old servers reject some of them."""


@pytest.fixture(scope="module")
def ports():
    with Cluster(3) as cluster:
        yield [int(address.rpartition(":")[2]) for address in cluster.addresses]


def logged(directory) -> list[list[bytes]]:
    data = b"".join(path.read_bytes() for path in sorted(directory.rglob("*.aof")))
    return Parser(len(data)).feed(data)


def comparable(call, version):
    """The contents of two databases, normalized: HyperLogLog bytes may differ, and Redis 6 has no stream
    counts."""
    found = {}
    for database in (1, 0):
        call("SELECT", database)
        for key, (kind, value, at_ms) in contents(call, version, with_times=False).items():
            if kind == b"stream" and version == "redis-6":
                value = value[b"entries"], [[*group[:2], *group[3:]] for group in value[b"groups"]]
            found[database, key] = call("PFCOUNT", key) if b"sketch" in key else value, at_ms
    return found


def replay(port, commands) -> None:
    with connect(port) as client, client.pipeline(transaction=False) as pipeline:
        for words in [["FLUSHALL"], *commands]:
            pipeline.execute_command(*words)
        pipeline.execute()


def assert_equal(ports, call, version, commands) -> None:
    replay(ports[0], commands)
    expected = comparable(call, version)
    for port in ports:
        with connect(port) as client:
            found = comparable(client.execute_command, version)
        assert pformat(found) == pformat(expected)


def test_restore_payloads_that_all_claim_rdb_version_6(ports, tmp_path, version):
    with server(version, tmp_path) as call:
        fill(call, version)
        commands = []
        for key in call("KEYS", "*"):
            call("PERSIST", key)
            commands.append(["RESTORE", key, 0, signed(call("DUMP", key)[:-10], 6), "replace"])
        assert_equal(ports, call, version, commands)


@pytest.mark.sampled
def test_commands_of_an_aof_rewrite_recreate_each_key(ports, tmp_path, version):
    with server(version, tmp_path, *FLAGS) as call:
        fill(call, version, 100)
        # These commands cannot make a deleted entry pending.
        call("XACK", "stream", "g", "1-9", "3-0")
        call("BGREWRITEAOF")
        while re.search(rb"aof_rewrite_(in_progress|scheduled):1", call("INFO", "persistence")):
            time.sleep(0.01)
        assert_equal(ports, call, version, logged(tmp_path))


@pytest.mark.sampled
@pytest.mark.parametrize("left_out", [(b"MULTI", b"EXEC"), ()], ids=["as the tool", "with MULTI"])
def test_replicated_writes_of_a_server_give_the_same_contents(ports, tmp_path, version, left_out):
    rng = random.Random(f"{version}/{left_out}")
    walk = Walk(rng, [*FORMS, *NEWER_FORMS], "")
    # Only in Redis 6 does a deleted entry stay pending when it is claimed.
    forms = [
        template for template in forms_in(REWRITTEN) if version != "redis-6" or "XAUTOCLAIM" not in template
    ]
    with server(version, tmp_path, *FLAGS, "--stream-node-max-entries", "4") as call:
        fill(call, version)
        call("EVAL", "redis.call('INCR', 'a') redis.call('SELECT', 1) redis.call('RPUSH', 'b', 1)", 0)
        for _ in range(400):
            form = rng.choice(forms)
            form = re.sub(r"\((.*?)\)", lambda found: rng.choice(found[1].split("|")), form)
            entry, _fields = rng.choice(call("XRANGE", "s", "-", "+") or [(b"1-1", [])])
            for words in [*walk.block(), [entry if word == "ID" else word for word in form.split()]]:
                with suppress(ResponseError):
                    call(*words)
        commands = [command for command in logged(tmp_path) if command[0].upper() not in left_out]
        # Replay them to the server as well, because they lack some state of its consumer groups.
        replay(int(call("CONFIG", "GET", "port")[1]), commands)
        assert_equal(ports, call, version, commands)


@pytest.mark.sampled
def test_four_nodes_accept_the_writes_of_a_queue_in_a_single_partition_bucket(tmp_path, version):
    lines = [f"RPUSH q{number} a b | RPOPLPUSH q{number} work" for number in range(20)]
    if version == "redis-8":
        lines += [f"XADD s {number} a b" for number in range(1, 9)]
        lines += ["XGROUP CREATE s g 0 | XREADGROUP GROUP g ann COUNT 5 STREAMS s > | XACK s g 2 3"]
        lines += ["XTRIM s MAXLEN 0 ACKED | XADD s DELREF MAXLEN 6 9 a b"]
    with server(version, tmp_path, *FLAGS) as call, Cluster(4) as cluster:
        ports = [int(address.rpartition(":")[2]) for address in cluster.addresses]
        with connect(ports[0]) as client:
            client.execute_command("SADIK.BUCKET", "SET", '{"together": true}')
        for form in forms_in("\n".join(lines)):
            call(*form.split())
        assert_equal(ports, call, version, logged(tmp_path))
