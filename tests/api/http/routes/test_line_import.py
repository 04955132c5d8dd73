"""An import gives each key its new state or leaves the old one, in a cluster with readers and faults."""

from __future__ import annotations

import json
import random
import time
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from sadik.api.http.routes import backup_routes, line_import, uploads
from sadik.api.http.routes.line_format import positions_of
from sadik.commands.execution.sibling_values import SiblingValues
from sadik.commands.handlers.datatypes import whole_collections
from sadik.errors import Unavailable
from tests.api.http.socketless import ask
from tests.commands.nodes import OK, Error, done, serving
from tests.network import in_virtual_time

KINDS = ("set", "hash", "sorted_set", "list", "stream")
ONE_COMMIT, PAGE = 20, 7
_POSITIONS = positions_of(200)
_READS = {
    "set": ["SMEMBERS", "k"],
    "hash": ["HKEYS", "k"],
    "zset": ["ZRANGE", "k", 0, -1],
    "list": ["LRANGE", "k", 0, -1],
    "stream": ["XRANGE", "k", "-", "+"],
}


@contextmanager
def small_commits():
    with (
        patch.object(whole_collections, "WHOLE_ELEMENTS", ONE_COMMIT),
        patch.object(line_import, "PART_ELEMENTS", PAGE),
    ):
        yield


@contextmanager
def before_each_page(action):
    """Await ``action(step)`` before each page of a collection that needs several commits."""
    write = SiblingValues.import_page

    async def import_page(self, bucket, key, page):
        await action(page.step)
        return await write(self, bucket, key, page)

    with patch.object(SiblingValues, "import_page", import_page):
        yield


def lines(kind, numbers, *, replace=True, **more):
    """The JSON lines of the collection ``k``, whose elements are ``numbers``."""
    documents = []
    for first in range(0, len(numbers), 10):
        chunk = numbers[first : first + 10]
        members = {
            "set": chunk,
            "hash": dict.fromkeys(chunk, "v"),
            "sorted_set": {number: number for number in chunk},
            "list": {_POSITIONS[number].hex(): number for number in chunk},
            "stream": {f"{number}-1": ["n", number] for number in chunk},
        }
        documents.append({"key": "k", kind: members[kind], "replace": replace and not first, **more})
    return "".join(json.dumps(line) + "\n" for line in documents).encode()


async def post(nodes, name, body, query=""):
    return await ask(
        nodes, name, "POST", f"/v1/lines/0{query}", {"Content-Type": "application/x-ndjson"}, body
    )


async def state(client):
    """The type of ``k`` and its numbers, as one transaction reads them."""
    await client("MULTI")
    await client.pipeline([["TYPE", "k"], *_READS.values()])
    replies = await client("EXEC")
    if isinstance(replies, Error):
        return None
    kind = replies[0].text
    elements = dict(zip(_READS, replies[1:], strict=True)).get(kind, [])
    numbers = [int(element[1][1] if kind == "stream" else element) for element in elements]
    return kind.replace("zset", "sorted_set"), numbers if kind in ("list", "stream") else sorted(numbers)


def fill_memory(nodes, *names, used=101):
    for name in names or nodes.running:
        nodes.node(name).store.memory.note(used << 30, 100 << 30)


@pytest.mark.parametrize("bucket", ["plain", "exact"])
@pytest.mark.parametrize("seed", range(3))
@in_virtual_time
async def test_import_with_faults_never_exposes_missing_elements(bucket, seed):
    rng = random.Random(seed)
    async with serving(4, bucket, seed) as nodes:
        nodes.jitter(seed)
        for _ in range(12):
            await check_one_import(nodes, rng)


async def check_one_import(nodes, rng):
    """Import over a random old key with a random fault, while a client reads."""
    kind, fault = rng.choice(KINDS), rng.choice(("none", "full", "fills", "crash"))
    old_kind, replace = rng.choice((kind, kind, rng.choice(KINDS), "none")), rng.random() < 0.7
    old, new = ([*range(start := rng.randint(1, 40), start + rng.choice((5, 20, 21, 60)))] for _ in range(2))
    entry, other, victim = rng.sample(nodes.names, 3)
    reader = nodes.caller(other)
    assert not isinstance(await reader("DEL", "k"), Error)
    before = ("none", []) if old_kind == "none" else (old_kind, old)
    is_wrong_type = not replace and old_kind not in ("none", kind)
    after = before if is_wrong_type else (kind, sorted({*new, *(() if replace else before[1])}))
    seen, pages, at = [], [], rng.randrange(3)

    async def between_pages(step):
        seen.append(await state(reader))
        pages.append(step)
        if len(pages) == at + 2 and fault == "fills":
            fill_memory(nodes)
        elif len(pages) == at + 2 and fault == "crash":
            await nodes.kill(victim)

    with small_commits():
        if old_kind != "none":
            assert (await post(nodes, entry, lines(old_kind, old))).status == 200
        if fault == "full":
            fill_memory(nodes)
        with before_each_page(between_pages):
            answer = await post(nodes, entry, lines(kind, new, replace=replace))
    context = f"{kind}, {fault}: from {before} to {after}: {answer.body}"
    fill_memory(nodes, used=0)
    await nodes.rest()
    nodes.server(victim)
    await nodes.pass_s(1)
    final = await state(reader)
    reader.close()
    if answer.status == 200:
        assert final == after, context
    elif answer.json().get("outcome") != "unknown":
        assert final == before, context
        assert fault == "full" or is_wrong_type, context
    else:
        # A leader stops accepting writes when its followers are full, and a coordinator may crash.
        assert fault == "crash" or nodes.is_strong, context
    if old_kind == kind:
        for observed in filter(None, [*seen, final]):
            assert observed == after or {*old} <= {*observed[1]} <= {*old, *new}, context


@pytest.mark.parametrize("bucket", ["plain", "exact"])
@in_virtual_time
async def test_an_interrupted_replacement_keeps_the_old_elements_and_can_be_repeated(bucket):
    async def crash(step):
        if step.is_last:
            raise Unavailable("the node has crashed")

    async with serving(3, bucket) as nodes:
        client, old, new = nodes.caller("n2"), [*range(1, 41)], [*range(31, 71)]
        with small_commits():
            await post(
                nodes, "n1", lines("hash", old, expires_at_ms=nodes.running["n1"].clock.wall_ms() + 5000)
            )
            with before_each_page(crash):
                assert (await post(nodes, "n1", lines("hash", new))).json()["outcome"] == "unknown"
            await nodes.pass_s(6)
            assert await state(client) == ("hash", [*range(1, 71)])
            assert (await post(nodes, "n3", lines("hash", new))).status == 200
        assert (await state(client), await client("TTL", "k")) == (("hash", new), -1)


@in_virtual_time
async def test_a_new_key_that_is_refused_halfway_is_removed():
    async def overflow(step):
        if not step.is_first:
            fill_memory(nodes, used=200)

    async with serving(3, "plain") as nodes:
        with small_commits(), before_each_page(overflow):
            answer = await post(nodes, "n1", lines("set", [*range(60)]))
        assert answer.json()["outcome"] == "unknown"
        assert await nodes.caller("n1")("EXISTS", "k") == 0


@in_virtual_time
async def test_a_key_that_would_not_fit_into_memory_is_refused_before_its_first_page():
    async with serving(1, "plain") as nodes:
        await post(nodes, "n1", lines("set", [1, 2]))
        nodes.node("n1").store.memory.note(1 << 30, (1 << 30) + 100)
        with small_commits():
            answer = await post(nodes, "n1", lines("set", [*range(60)]))
        assert (answer.json()["code"], answer.json()["line"]) == ("LIMIT", 1)
        assert "--memory-max" in answer.json()["detail"]
        assert await state(nodes.caller("n1")) == ("set", [1, 2])


@in_virtual_time
async def test_replacement_is_refused_if_most_replicas_could_store_only_the_delete():
    async with serving(3, "plain") as nodes:
        await post(nodes, "n1", lines("set", [1, 2]))
        fill_memory(nodes, "n2", "n3", used=200)
        await nodes.pass_s(3)
        answer = await post(nodes, "n1", lines("set", [3, 4]))
        assert (answer.status, answer.json()["outcome"]) == (503, "refused")
        assert [await state(nodes.caller(name)) for name in nodes.names] == [("set", [1, 2])] * 3


@in_virtual_time
async def test_consumer_groups_arrive_after_all_entries():
    """An export lists the groups before the entries."""
    delivered = []

    async def poll(step):
        reply = await worker("XREADGROUP", "GROUP", "g", "w", "STREAMS", "k", ">")
        delivered.append([int(entry[1][1]) for entry in reply[0][1]] if isinstance(reply, list) else None)

    async with serving(3, "plain") as nodes:
        worker = nodes.caller("n2")
        await done(worker, [["XADD", "k", "*", "n", number] for number in range(50)])
        await done(
            worker,
            [
                ["XGROUP", "CREATE", "k", "g", 0],
                ["XREADGROUP", *["GROUP", "g", "w", "COUNT", "30", "NOACK", "STREAMS", "k", ">"]],
            ],
        )
        exported = (await ask(nodes, "n1", "GET", "/v1/lines/0")).body
        assert await worker("FLUSHDB") == OK
        with small_commits(), before_each_page(poll):
            assert (await post(nodes, "n1", exported)).status == 200
        await poll(None)
        assert len(delivered) > 5
        assert delivered == [None] * (len(delivered) - 1) + [[*range(30, 50)]]


@pytest.mark.parametrize("cut", [5, 13, 30])
@in_virtual_time
async def test_a_truncated_body_does_not_truncate_its_last_collection(cut):
    async with serving(1, "plain") as nodes:
        *complete_lines, last = lines("set", [*range(30)]).splitlines(keepends=True)
        answer = await post(nodes, "n1", b'{"key":"a","set":[1]}\n' + b"".join(complete_lines) + last[:cut])
        assert (answer.status, answer.json()["line"]) == (400, 4)
        assert "earlier lines of this key were not written" in answer.json()["detail"]
        assert await nodes.caller("n1")("KEYS", "*") == ["a"]
        answer = await post(nodes, "n1", b"".join(complete_lines) + b'{"key":"other","set"')
        assert (answer.json()["line"], await nodes.caller("n1")("SCARD", "k")) == (3, 20)


@in_virtual_time
async def test_line_truncated_before_its_key_may_belong_to_the_previous_key():
    async with serving(1, "plain") as nodes:
        await post(nodes, "n1", lines("set", [1, 2]))
        answer = await post(nodes, "n1", b'{"hash":{"a":1},"key":"k","replace":true}\n{"hash":{"b":')
        assert (answer.json()["line"], await state(nodes.caller("n1"))) == (2, ("set", [1, 2]))


@pytest.mark.parametrize("key", [7, "7"])
@in_virtual_time
async def test_an_invalid_replacement_and_siblings_on_a_full_node_leave_the_old_value(key):
    async with serving(1, "plain") as nodes:
        client = nodes.caller("n1")
        await client("SET", 7, "old")
        for members in (
            {"sorted_set": {"a": "nan"}, "replace": True},
            {"list": ["a"], "expires_at_ms": 1 << 63},
        ):
            assert (await post(nodes, "n1", json.dumps({"key": key, **members}).encode())).status == 400
        fill_memory(nodes)
        for members in ({"siblings": [{"value": "a"}, {"value": "b"}]}, {"list": ["a"]}):
            answer = await post(nodes, "n1", json.dumps({"key": key, **members}).encode())
            assert answer.json()["detail"].endswith("the key is unchanged")
        assert await client("GET", 7) == "old"


@in_virtual_time
async def test_siblings_that_a_strongly_consistent_bucket_drops_are_counted():
    async with serving(3, "exact") as nodes:
        answer = await post(
            nodes, "n1", b'{"key":"k","siblings":[{"value":"c"},{"value":"b"},{"value":"a"}]}'
        )
        assert answer.json() == {"lines": 1, "expired": 0, "siblings_dropped": 2}
        assert await nodes.caller("n2")("GET", "k") == "c"


@pytest.mark.parametrize("bucket", ["plain", "exact"])
@in_virtual_time
async def test_the_parts_of_an_upload_may_reach_different_nodes(bucket):
    body, numbers = lines("list", [*range(1, 61)]), [*range(1, 61)]
    cuts = [0, 10, 700, 701, len(body) - 5]
    async with serving(4, bucket) as nodes:
        client = nodes.caller("n1")
        with small_commits(), patch.object(uploads, "CHUNK_BYTES", 64):
            for name, first, stop in zip(nodes.names, cuts, cuts[1:], strict=False):
                early = await post(nodes, name, body[-5:], f"?upload=u&offset={cuts[-1]}&last=1")
                assert f"no part at offset {first}" in early.json()["detail"]
                assert await client("EXISTS", "k") == 0
                assert (await post(nodes, name, body[first:stop], f"?upload=u&offset={first}")).status == 200
            for name in ("n1", "n2"):
                answer = await post(nodes, name, body[-5:], f"?upload=u&offset={cuts[-1]}&last=1")
                assert (answer.json(), await state(client)) == ({"lines": 6, "expired": 0}, ("list", numbers))
        assert (await ask(nodes, "n3", "DELETE", "/v1/lines/0?upload=u")).status == 204
        assert await client("KEYS", "*") == ["k"]


@in_virtual_time
async def test_an_abandoned_upload_expires():
    async with serving(1, "plain") as nodes:
        client = nodes.caller("n1")
        for offset in (0, 1):
            assert (await post(nodes, "n1", b"{", f"?upload=u&offset={offset}")).status == 200
            assert 0.99 * uploads.TTL_MS < await client("PTTL", "sadik:upload:u") <= uploads.TTL_MS
            await nodes.pass_s(10)
        for query in ("?upload=a:b&offset=0", "?upload=u", "?upload=u&offset=-1", "?offset=0"):
            assert (await post(nodes, "n1", b"{", query)).status == 400


@in_virtual_time
async def test_an_import_sends_keyspace_notifications():
    async with serving(1, "plain") as nodes:
        listener = nodes.caller("n1")
        assert await listener("CONFIG", "SET", "notify-keyspace-events", "KA") == OK
        await listener("SUBSCRIBE", "__keyspace@0__:k")
        await post(
            nodes, "n1", lines("hash", [1], expires_at_ms=4 * 10**12) + b'{"key":"k","set":[],"replace":true}'
        )
        assert [message[2] for message in await listener.drain()] == ["hset", "expire", "del"]


@in_virtual_time
async def test_empty_lines_are_cheap_and_count_in_line_numbers():
    async with serving(1, "plain") as nodes:
        began = time.process_time()
        answer = await post(nodes, "n1", b"\r\n\n" * (10 << 20) + b"no line")
        assert answer.json()["line"] == (20 << 20) + 1
        assert time.process_time() - began < 1.5


@in_virtual_time
async def test_a_line_of_an_upload_has_a_limit():
    async with serving(1, "plain") as nodes:
        await post(nodes, "n1", b'{"key":"a","value":"1"}\n' + b"x" * 200, "?upload=u&offset=0")
        with patch.object(backup_routes, "LINE_BYTES_MAX", 100):
            answer = await post(nodes, "n1", b"x", "?upload=u&offset=224&last=1")
        assert (answer.json()["code"], answer.json()["line"]) == ("LIMIT", 2)
        assert await nodes.caller("n1")("GET", "a") == "1"


@in_virtual_time
async def test_a_body_that_would_fill_the_memory_is_refused_before_it_is_read():
    async with serving(1, "plain") as nodes:
        nodes.node("n1").store.memory.note(60 << 20, 100 << 20)
        for size, status in ((20 << 20, 200), ((20 << 20) + 1, 413)):
            assert (await post(nodes, "n1", b" " * size)).status == status
