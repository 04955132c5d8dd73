"""Short requests that ask for gigabytes, at a real node whose memory is capped."""

from __future__ import annotations

import contextlib
import http.client
import re
import resource
import socket
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.cluster_harness import ClusterNode, encode, read_reply

pytestmark = [pytest.mark.deep, pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit")]

MIB = 1 << 20
HEADROOM_BYTES = 300 * MIB
OUTPUT, SCRIPT, READ = b"--resp-output-bytes-max", b"--resp-script-bytes-max", b"ask for fewer at once"
COPIES = "local s, t = string.rep('x', 2^20), {} for i = 1, 5000 do t[i] = s end "

COMMANDS = {
    "members": ("SRANDMEMBER s -1048576", OUTPUT),
    "values": ("HRANDFIELD h -1048576 WITHVALUES", OUTPUT),
    "scores": ("ZRANDMEMBER z -1048576 WITHSCORES", OUTPUT),
    "keys": ("MGET" + " k1" * 1000, b"bytes"),
    "many keys": ("MGET" + " k1" * 5000, b"bytes"),
    "fields": ("HMGET h" + " f" * 1000, b"bytes"),
    "taken fields": ("HGETDEL h FIELDS 1000" + " f" * 1000, READ),
    "bits": ("BITOP OR written" + " k1" * 1000, READ),
    "sort with values": ("SORT l GET k*", OUTPUT),
    "sort with weights": ("SORT l BY k* ALPHA", OUTPUT),
    "sort with copies": ("SORT s ALPHA" + " GET #" * 30_000, OUTPUT),
    "sort with nulls": ("SORT l" + " GET none" * 30_000, OUTPUT),
    "stored sort": ("SORT l GET k* STORE written", OUTPUT),
    "streams": ("XREAD STREAMS" + " x" * 2000 + " 0" * 2000, OUTPUT),
    "rows": ("COMMAND INFO" + " client" * 300_000, OUTPUT),
}
SCRIPTS = {
    "members": ("return redis.call('srandmember', 's', -1048576)", OUTPUT),
    "sort": ("return redis.call('sort', 'l', 'get', 'k*')", OUTPUT),
    "one string": (COPIES + "return t", SCRIPT),
    "shared tables": (COPIES + "t = {s} for i = 1, 60 do t = {t, t} end return t", SCRIPT),
    "empty tables": ("local t = {} for i = 1, 60 do t = {t, t} end return t", b"--resp-script-"),
    "joined": (COPIES + "return table.concat(t)", SCRIPT),
    "words": (COPIES + "return redis.pcall('rpush', 'other', unpack(t))", SCRIPT),
    "words of a right": (COPIES + "return redis.acl_check_cmd('del', unpack(t))", SCRIPT),
    "messages": (COPIES + "for i = 1, 5000 do redis.pcall('publish', 'c', s) end", SCRIPT),
    "writes": (COPIES + "for i = 1, 5000 do redis.pcall('set', i, s) end", SCRIPT),
}


class LongTimeoutNode(ClusterNode):
    """A node with long client timeouts, because a script may use all of its time on a busy machine."""

    def connect(self, timeout_s: float = 90.0) -> socket.socket:
        return super().connect(timeout_s)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterNode]:
    options = ["--resp-script-max-ms", "5000", "--resp-script-bytes-max", "16MiB"]
    node = LongTimeoutNode("", tmp_path_factory.mktemp("capped") / "data", options=options).start()
    try:
        for words in (
            (b"SADD", b"s", bytes(60_000)),
            (b"ZADD", b"z", b"1", bytes(60_000)),
            (b"HSET", b"h", b"f", bytes(MIB)),
            (b"XADD", b"x", b"*", b"f", bytes(MIB)),
            (b"SET", b"k1", bytes(MIB)),
            (b"RPUSH", b"l", *[b"1"] * 5000),
        ):
            assert not node.command(*words).startswith(b"-")
        status = Path(f"/proc/{node.pid}/status").read_text()
        cap = int(re.search(r"VmData:\s*(\d+)", status)[1]) * 1024 + HEADROOM_BYTES
        resource.prlimit(node.pid, resource.RLIMIT_DATA, (cap, cap))
        yield node
    finally:
        node.kill()


def replies(node: ClusterNode, *lines: bytes) -> list[bytes]:
    with node.connect() as client, client.makefile("rb") as stream:
        client.sendall(b"".join(encode(*line.split()) for line in lines))
        return [read_reply(stream) for _ in lines]


@pytest.mark.parametrize("name", COMMANDS)
def test_command_is_refused_with_its_limit(node: ClusterNode, name: str) -> None:
    line, limit = COMMANDS[name]
    reply = node.command(*line.encode().split())
    assert reply.startswith(b"-LIMIT"), reply
    assert limit in reply
    assert replies(node, b"EXISTS written", b"HLEN h") == [b":0", b":1"]


@pytest.mark.sampled
@pytest.mark.parametrize("name", SCRIPTS)
def test_script_is_refused_and_has_written_nothing(node: ClusterNode, name: str) -> None:
    script, limit = SCRIPTS[name]
    reply = node.command(b"EVAL", f"redis.call('set', 'written', 1) {script}".encode(), b"0")
    assert limit in reply, reply
    assert b"nothing was done" in reply
    assert node.command(b"EXISTS", b"written") == b":0"


def test_transaction_of_large_reads_is_refused_whole(node: ClusterNode) -> None:
    reply = replies(node, b"MULTI", b"SET written 1", *[b"HGETALL h"] * 2000, b"EXEC")[-1]
    assert OUTPUT in reply
    assert reply.endswith(b"nothing was done")
    assert node.command(b"EXISTS", b"written") == b":0"


@pytest.mark.parametrize("line", [b"GET k1", b"HGETALL h", b"SRANDMEMBER s -100", b"CLIENT INFO"])
def test_pipeline_replies_are_generated_as_the_client_reads_them(node: ClusterNode, line: bytes) -> None:
    with node.connect() as client, client.makefile("rb") as stream:
        client.sendall(encode(b"CLIENT", b"SETNAME", b"n" * MIB))
        assert read_reply(stream) == b"+OK"
        client.sendall(encode(*line.split()) * 1000)
        data = stream.read(20 * MIB)
        assert (len(data), b"\r\n-" in data) == (20 * MIB, False)
        assert node.command(b"PING") == b"+PONG"


def test_slowlog_reply_that_repeats_a_long_client_name_hits_the_output_limit(node: ClusterNode) -> None:
    lines = b"CLIENT SETNAME " + b"n" * 4 * MIB, b"CONFIG SET slowlog-log-slower-than 0", *[b"PING"] * 128
    replies(node, *lines)
    assert OUTPUT in node.command(b"SLOWLOG", b"GET", b"-1")


def test_repeated_name_is_documented_once(node: ClusterNode) -> None:
    assert node.command(b"COMMAND", b"DOCS", *[b"client"] * 300_000) == b"*2"


def test_http_refuses_a_repeated_field(node: ClusterNode) -> None:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", node.http_port, timeout=10)) as client:
        client.request("GET", "/v1/hashes/0/h?" + "&".join(["field=f"] * 16))
        assert b"LIMIT" in client.getresponse().read()
