"""A refused request frees its data at once, at the node that receives it and at the nodes it is sent to.

An error's traceback holds the frames that it has passed, and these hold the request. If a frame also holds
the error, through a job, a reply or a future, only the cycle collector frees the request.
"""

from __future__ import annotations

import base64
import json
from dataclasses import replace
from functools import partial

import pytest

from sadik.config import LimitsConfig
from sadik.features.access.users import Account
from tests.api.http.socketless import JSON, ask, connected
from tests.api.resp_node import PASSWORD, SECRET, command
from tests.commands.nodes import BUCKETS, Nodes, done, wrapped
from tests.features.consistent.harness import at_rest
from tests.network import in_virtual_time
from tests.retained import PAYLOAD, retained_payloads

TEXT = PAYLOAD.decode()
LINES = {"Content-Type": "application/x-ndjson"}
BYTES = {"Content-Type": "application/octet-stream"}
ELEMENTS = json.dumps({"push_right": [TEXT]}).encode()
LINE = json.dumps({"key": "{k}new", "value": TEXT}).encode() + b"\n"
TWO_LINES = LINE + LINE.replace(b"new", b"other")
TIMEOUT_MS = 100


def http(method, target, body, headers=None):
    """An HTTP request that returns its status and body as text."""

    async def request(nodes, name):
        answer = await ask(nodes, name, method, target, headers, body)
        return f"{answer.status} {answer.body[:500]}"

    return request


def resp(*commands, way="pipeline"):
    """Commands on a new connection, whose replies are returned as text."""

    async def request(nodes, name):
        caller = nodes.caller(name)
        replies = await caller.pipeline(wrapped(way, commands, commands[0][1:2]))
        caller.close()
        return repr(replies)[:500]

    return request


def in_all_ways(label, *words):
    return {f"{label} in {way}": resp(words, way=way) for way in ("pipeline", "multi", "eval")}


def script(text):
    return resp(["EVAL", text, 1, "{k}list", PAYLOAD])


def broken_off(data, after_s=0.001):
    """An HTTP client that disconnects after it has sent ``data``."""

    async def request(nodes, name):
        with connected(nodes, name) as client:
            await client.send(data)
            await nodes.pass_s(after_s)
        return "gone"

    return request


def unanswered(request):
    """A request to a node whose links have just become silent."""

    async def cut_off(nodes, name):
        nodes.cut(name)
        answer = await request(nodes, name)
        await nodes.rest()
        return answer

    return cut_off


async def resp_broken_off(nodes, name):
    client = nodes.connect(name)
    client.send(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$200000\r\n" + PAYLOAD)
    await nodes.turns(5)
    client.transport.abort()
    return "gone"


async def resp_malformed(nodes, name):
    client = nodes.connect(name)
    client.send(command(b"SET", b"{k}value", PAYLOAD, b"NX") + b"*1\r\nno length\r\n")
    replies = await client.wait(2)
    client.transport.abort()
    return repr(replies)


PUT = b"PUT /v1/kv/0/k HTTP/1.1\r\nHost: h\r\n"
LENGTH = b"Content-Length: 200000\r\n\r\n"
CHUNK = PUT + b"Transfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n" % (len(PAYLOAD), PAYLOAD)
INVALID = {
    "BADCONTEXT": {
        "PUT": http("PUT", "/v1/kv/0/{k}value", PAYLOAD, {"X-Sadik-Context": "nonsense"}),
        **in_all_ways("SADIK.PUT", "SADIK.PUT", "{k}value", "nonsense", PAYLOAD),
        "SADIK.PUT with options": resp(["SADIK.PUT", "{k}value", "nonsense", PAYLOAD, "W", 2]),
    },
    "WRONGTYPE": {
        "PUT": http("PUT", "/v1/kv/0/{k}list", PAYLOAD),
        "POST": http("POST", "/v1/lists/0/{k}value", ELEMENTS, JSON),
        **in_all_ways("APPEND", "APPEND", "{k}list", PAYLOAD),
        **in_all_ways("HSET", "HSET", "{k}list", "field", PAYLOAD),
        **in_all_ways("XADD", "XADD", "{k}list", "*", "field", PAYLOAD),
        "RPUSH in parts": resp(["RPUSH", "{k}value", PAYLOAD, *range(1100)]),
        "redis.call": script("return redis.call('APPEND', KEYS[1], ARGV[1])"),
    },
    "LIMIT": {
        "PUT": http("PUT", "/v1/kv/0/{k}new", PAYLOAD * 3),
        **in_all_ways("APPEND", "APPEND", "{k}value", PAYLOAD * 2),
    },
    "ERR": {
        "malformed JSON": http("POST", "/v1/lists/0/{k}list", ELEMENTS[:-1], JSON),
        "unknown field": http("POST", "/v1/hashes/0/{k}new", ELEMENTS, JSON),
        "content type": http("POST", "/v1/lists/0/{k}list", ELEMENTS),
        "import": http("POST", "/v1/lines/0", LINE[:-3], LINES),
        "restore": http("POST", "/v1/restore", PAYLOAD, BYTES),
        "consistent restore": http("POST", "/v1/restore?exact=1", PAYLOAD, BYTES),
        "restore of users": http("POST", "/v1/restore/config", ELEMENTS[:-1], JSON),
        **in_all_ways("RESTORE", "RESTORE", "{k}new", 0, PAYLOAD),
        **in_all_ways("syntax", "SET", "{k}new", PAYLOAD, "EX", "soon"),
        **in_all_ways("arity", "HSET", "{k}new", PAYLOAD),
        "unknown command": resp(["NOSUCH", PAYLOAD]),
        "command without keys": resp(["SELECT", PAYLOAD]),
        "blocking command": resp(["BLPOP", "{k}new", PAYLOAD]),
        "script that fails": script("error('no')"),
        "script that does not compile": script(f"return ( --{TEXT}"),
    },
    "Protocol error": {"RESP": resp_malformed},
    "DIGEST": {"PUT": http("PUT", "/v1/kv/0/{k}new", PAYLOAD, {"Content-Digest": f"sha-256=:{'A' * 43}=:"})},
    "QUEUED": {"MULTI without EXEC": resp(["MULTI"], ["SET", "{k}new", PAYLOAD])},
    "BUSYKEY": in_all_ways("RESTORE", "RESTORE", "{k}list", 0, PAYLOAD),
    "NOSCRIPT": {"EVALSHA": resp(["EVALSHA", "0" * 40, 1, "{k}list", PAYLOAD])},
    "gone": {
        "PUT": broken_off(PUT + LENGTH + PAYLOAD),
        "chunks": broken_off(CHUNK),
        "malformed chunk": broken_off(CHUNK + b"no size\r\n"),
        "pipelined PUT": broken_off(PUT + b"Content-Range: bytes 0-0/2\r\n\r\n" + PUT + LENGTH + PAYLOAD),
        "malformed head": broken_off(b"\x00" + PAYLOAD),
        "SET": resp_broken_off,
    },
}
WRITES = {
    "PUT": http("PUT", "/v1/kv/0/{k}new", PAYLOAD),
    "POST": http("POST", "/v1/lists/0/{k}list", ELEMENTS, JSON),
    "import": http("POST", "/v1/lines/0", TWO_LINES, LINES),
    "MSET": resp(["MSET", "{k}new", PAYLOAD, "other", PAYLOAD]),
    **in_all_ways("SET", "SET", "{k}new", PAYLOAD),
    **in_all_ways("RPUSH", "RPUSH", "{k}list", PAYLOAD),
    "SADIK.PUT": resp(["SADIK.PUT", "{k}new", "", PAYLOAD]),
}


async def prepare(nodes):
    """Give four nodes a list and a value. One node is no replica of these keys, and forwards the requests."""
    if nodes.is_strong:
        await set_bucket(nodes, consistent=True)
        await at_rest(nodes)
    await done(nodes.caller("n1"), [["RPUSH", "{k}list", "a"], ["SET", "{k}value", "v"]])


def four_nodes(bucket, **options):
    nodes = Nodes(4, bucket, has_limits=True, **options)
    limits = LimitsConfig(value_bytes_max=2 * len(PAYLOAD), request_timeout_ms=TIMEOUT_MS)
    for name, config in nodes.configs.items():
        nodes.configs[name] = replace(config, limits=limits)
    return nodes


async def set_bucket(nodes, **properties):
    await done(nodes.caller("n1"), [["SADIK.BUCKET", "SET", json.dumps(properties)]])
    await nodes.pass_s(3)


async def check(nodes, refusals, names=(), *, may_store=False):
    """Send each request to each node. It must be refused with its code, and leave no payload in memory."""

    async def refused(code, label, request):
        for name in names or nodes.names:
            assert code in await request(nodes, name), (label, name)
        await nodes.pass_s(0.01)

    retained = {}
    for code, requests in refusals.items():
        for label, request in requests.items():
            if count := await retained_payloads(partial(refused, code, label, request), may_store=may_store):
                retained[code, label] = count
    assert not retained


@pytest.mark.parametrize("bucket", BUCKETS)
@in_virtual_time
async def test_invalid_requests(bucket):
    async with four_nodes(bucket) as nodes:
        await prepare(nodes)
        await check(nodes, INVALID)


@in_virtual_time
async def test_failed_conditions():
    requests = {
        "PUT": http("PUT", "/v1/kv/0/{k}value", PAYLOAD, {"If-None-Match": "*"}),
        **in_all_ways("SADIK.PUT", "SADIK.PUT", "{k}value", "", PAYLOAD, "ONLY", "NEW"),
    }
    async with four_nodes("exact") as nodes:
        await prepare(nodes)
        await check(nodes, {"CONDITION": requests})


@in_virtual_time
async def test_too_many_siblings():
    async with four_nodes("plain") as nodes:
        await set_bucket(nodes, siblings_max=1)
        await done(nodes.caller("n1"), [["SET", "{k}new", "v"]])
        await check(nodes, {"LIMIT": {label: WRITES[label] for label in ("PUT", "SADIK.PUT")}})


@pytest.mark.parametrize("bucket", BUCKETS)
@in_virtual_time
async def test_full_memory(bucket):
    async with four_nodes(bucket) as nodes:
        await prepare(nodes)
        for name in nodes.names:
            nodes.node(name).store.memory.note(101 << 20, 100 << 20)
        await check(nodes, {"OOM": WRITES})


@in_virtual_time
async def test_full_disks():
    async with four_nodes("plain") as nodes:
        await prepare(nodes)
        for disk in nodes.disks.values():
            disk.capacity_bytes = 0
        await check(nodes, {"OOM": WRITES})


@in_virtual_time
async def test_replica_with_a_full_disk(caplog):
    """The writes succeed, and one replica refuses its copies."""
    # Captured log records would keep their errors.
    caplog.set_level("ERROR")
    async with four_nodes("plain") as nodes:
        await prepare(nodes)
        nodes.disks[nodes.preference(b"{k}")[1]].capacity_bytes = 0
        await check(nodes, {"OK": {"SET": WRITES["SET in pipeline"]}}, may_store=True)


@in_virtual_time
async def test_quota():
    async with four_nodes("plain") as nodes:
        await prepare(nodes)
        await set_bucket(nodes, bytes_max=1)
        await check(nodes, {"QUOTA": WRITES})


@pytest.mark.parametrize("bucket", BUCKETS)
@in_virtual_time
async def test_missed_quorum(bucket):
    async with four_nodes(bucket) as nodes:
        await prepare(nodes)
        await nodes.kill("n2", "n3", "n4")
        await check(nodes, {"UNAVAILABLE": WRITES}, ["n1"], may_store=True)


@pytest.mark.parametrize("bucket", BUCKETS)
@in_virtual_time
async def test_timeout(bucket):
    async with four_nodes(bucket) as nodes:
        await prepare(nodes)
        requests = {label: unanswered(WRITES[label]) for label in ("PUT", "POST", "RPUSH in eval")}
        replicas = nodes.preference(b"{k}")[:3]
        names = [replicas[0], *{*nodes.names} - {*replicas}]
        await check(nodes, {"UNAVAILABLE": requests}, names, may_store=True)


@in_virtual_time
async def test_client_that_gives_up():
    head = b"PUT /v1/kv/0/{k}new HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n" % len(PAYLOAD)
    async with Nodes(3, "plain") as nodes:
        request = unanswered(broken_off(head + PAYLOAD, after_s=0.5))
        await check(nodes, {"gone": {"PUT": request}}, nodes.preference(b"{k}")[:1], may_store=True)


@in_virtual_time
async def test_rate_limit():
    async with four_nodes("plain") as nodes:
        await prepare(nodes)
        await set_bucket(nodes, requests_per_second=1)
        await ask(nodes, "n1", "POST", "/v1/lines/0", LINES, b"\n" * 1000)
        await check(
            nodes, {"THROTTLED": {label: WRITES[label] for label in ("PUT", "POST", "import")}}, ["n1"]
        )


@in_virtual_time
async def test_missing_permission():
    login = {"Authorization": "Basic " + base64.b64encode(b"reader:" + PASSWORD).decode()}
    auth, write = ["AUTH", "reader", PASSWORD], ["SET", "k", PAYLOAD]
    refusals = {
        "NOAUTH": {"PUT": WRITES["PUT"]},
        "NOPERM": {
            "PUT": http("PUT", "/v1/kv/0/k", PAYLOAD, login),
            "SET": resp(auth, write),
            "MULTI": resp(auth, ["MULTI"], write, ["EXEC"]),
            "EVAL": resp(auth, ["EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", 1, "k", PAYLOAD]),
        },
    }
    async with Nodes(1, "plain", secret=SECRET) as nodes:
        logins = nodes.server("n1").logins
        await logins.store(Account("reader", 0, await logins.hash_password(PASSWORD), read=(b"0",)))
        await check(nodes, refusals)
