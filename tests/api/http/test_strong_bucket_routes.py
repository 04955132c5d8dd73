"""Properties, fast reads, types, key listings and JSON lines of a strongly consistent bucket over HTTP."""

from __future__ import annotations

import asyncio
import json

from tests.api.http.socketless import ask, fits, send
from tests.features.consistent.harness import at_rest, bucket_at, call, replicas_of, strong_cluster
from tests.node.cluster import Cluster, run

LINES = {"Content-Type": "application/x-ndjson"}


def test_bucket_is_converted_to_strong_consistency_and_back():
    async def scenario():
        async with Cluster(3) as cluster:

            async def change(bucket, method="PATCH", **properties):
                answer = await send(cluster, "n2", method, f"/v1/buckets/{bucket}", properties)
                return answer.json() if answer.status == 200 else answer.json()["detail"]

            created = await change("locks", consistent=True)
            assert fits(created, "BucketProperties")
            assert (created["consistent"], created["slots"]) == (True, True)
            assert (
                await ask(cluster, "n3", "PUT", "/v1/kv/locks/k", {"If-None-Match": "*"}, b"")
            ).status == 204
            assert "slots" not in await change("tagged", consistent=True, tags=True)
            assert await change("locks", consistent=True) == created
            assert await change("locks", "PUT", ttl_ms=5) == created | {"ttl_ms": 5}
            assert "slots" not in await change("locks", slots=False, ttl_ms=None)
            for name, value in (("r", 1), ("w", "local"), ("pr", 2), ("pw", 1), ("updates", "anywhere")):
                message = f"{name} cannot be combined with consistent"
                assert message in await change("locks", **{name: value})
                assert message in await change("new", consistent=True, **{name: value})
            await ask(cluster, "n1", "PUT", "/v1/kv/full/k", None, b"1")
            for is_strong in (True, False):
                assert (await change("full", consistent=is_strong)).get("consistent", False) == is_strong
                assert (await ask(cluster, "n3", "GET", "/v1/kv/full/k")).body == b"1"
            await cluster.kill("n3")
            assert "`sadik remove n3`; nothing was done" in await change("full", consistent=True)
            for bucket in ("new", "full"):
                assert "consistent" not in (await ask(cluster, "n1", "GET", f"/v1/buckets/{bucket}")).json()

    run(scenario())


def test_fast_read_is_marked_as_possibly_stale():
    async def scenario():
        async with strong_cluster(3) as cluster:
            leader, _, last = replicas_of(cluster, b"k")
            await ask(cluster, leader, "PUT", "/v1/kv/0/k", None, b"old")
            await at_rest(cluster)
            await cluster.isolate(last)
            await ask(cluster, leader, "PUT", "/v1/kv/0/k", None, b"new")
            for name, target, expected in (
                (last, "0/k?r=1", (200, b"old", "may-be-old")),
                (leader, "0/k", (200, b"new", "exact")),
                (leader, "0/k?r=3", (200, b"new", "exact")),
            ):
                answer = await ask(cluster, name, "GET", f"/v1/kv/{target}")
                assert (answer.status, answer.body, answer.headers["x-sadik-read"]) == expected
            assert (await ask(cluster, last, "GET", "/v1/kv/0/k")).status == 503
            for target, headers, status in (("none", None, 404), ("k", {"If-Match": '"x"'}, 412)):
                answer = await ask(cluster, last, "GET", f"/v1/kv/0/{target}?r=1", headers)
                assert (answer.status, answer.headers["x-sadik-read"]) == (status, "may-be-old")
            assert "x-sadik-read" not in (await ask(cluster, leader, "GET", "/v1/kv/plain/k?r=1")).headers

    run(scenario())


CHANGES = {
    "counters": ({"add": 5}, "value", 5),
    "sets": ({"add": ["a", "b"], "remove": ["b"]}, "members", ["a"]),
    "hashes": ({"set": {"a": "x"}, "increment": {"n": 2}}, "fields", {"a": "x", "n": "2"}),
    "sorted-sets": ({"add": {"a": 1.5}}, "members", [{"member": "a", "score": 1.5}]),
    "lists": ({"push_right": ["a", "b"], "pop": 1}, "elements", ["b"]),
}


def test_types_are_changed_and_read_through_any_node():
    async def scenario():
        async with strong_cluster(4) as cluster:
            for writer in cluster.names:
                for route, (change, member, expected) in CHANGES.items():
                    target = f"/v1/{route}/0/{route}"
                    assert (
                        await send(cluster, writer, "POST", f"{target}?ttl_ms=90000", change)
                    ).status == 200
                    for reader in cluster.names:
                        document = (await ask(cluster, reader, "GET", target)).json()
                        assert (document[member], bool(document["expires_at_ms"])) == (expected, True)
                    assert (await ask(cluster, writer, "DELETE", target)).status == 204
                    assert (await ask(cluster, "n1", "GET", target)).status == 404

    run(scenario())


async def exported(cluster, name, bucket):
    answer = await ask(cluster, name, "GET", f"/v1/lines/{bucket}")
    assert (answer.status, "x-sadik-cursor" in answer.headers) == (200, False), answer
    lines = [json.loads(line) for line in answer.body.splitlines()]
    return {line["key"]: line | {"bucket": ""} for line in lines}, answer.body


def test_lines_are_exported_from_and_imported_into_a_strong_bucket():
    async def scenario():
        async with strong_cluster(4) as cluster:
            for route, (change, _, _) in CHANGES.items():
                await send(cluster, "n1", "POST", f"/v1/{route}/0/{route}", change)
            await ask(cluster, "n1", "PUT", "/v1/kv/0/note", {"Content-Type": "text/plain"}, b"hi")
            assert (await call(cluster, "n1", "XADD", "stream", "*", "a", "b")).startswith(b"$")
            expected, body = await exported(cluster, "n1", "0")
            assert expected.keys() == {*CHANGES, "note", "stream"}
            await send(cluster, "n1", "PATCH", "/v1/buckets/copy", {"consistent": True})
            for name in cluster.names:
                assert (await ask(cluster, name, "POST", "/v1/lines/copy", LINES, body)).json()["lines"] == 7
                assert (await exported(cluster, name, "copy"))[0] == expected
            siblings = b'{"key": "note", "siblings": [{"value": "newest"}, {"value": "older"}]}'
            await ask(cluster, "n2", "POST", "/v1/lines/copy", LINES, siblings)
            assert (await ask(cluster, "n3", "GET", "/v1/kv/copy/note")).body == b"newest"

    run(scenario())


async def listed(cluster, name):
    keys, cursor = [], "0"
    while cursor:
        page = (await ask(cluster, name, "GET", f"/v1/kv/0?count=7&details=1&cursor={cursor}")).json()
        keys, cursor = keys + page["keys"], page["cursor"]
    return sorted(keys)


def test_pages_have_each_key_once_even_if_a_follower_is_asked():
    async def scenario():
        async with strong_cluster(4) as cluster:
            keys = sorted(f"k{number}" for number in range(60))
            await call(cluster, "n1", "MSET", *(word for key in keys for word in (key, "v")))
            for name in cluster.names:
                assert await listed(cluster, name) == keys
            bucket = bucket_at(cluster, "n1")
            foreign = [number for number, replicas in enumerate(bucket.assigned) if "n1" not in replicas]
            assert foreign
            for partition in foreign:
                bucket.route_via(partition, bucket.assigned[partition][-1])
            assert await listed(cluster, "n1") == keys

    run(scenario())


def test_partitioned_leader_refuses_all_reads():
    """One node leads the only partition, and has not yet noticed that it is cut off."""

    async def scenario():
        async with strong_cluster(3, partitions=1) as cluster:
            leader = replicas_of(cluster, b"k")[0]
            await call(cluster, leader, "SET", "k", "1")
            await call(cluster, leader, "SADD", "s", "a")
            cluster.cut(leader)
            targets = ("kv/0/k", "kv/0/none", "kv/0/s", "kv/0", "lines/0", "counters/0/k", "sets/0/s")
            answers = await asyncio.gather(
                *(ask(cluster, leader, "GET", f"/v1/{target}") for target in targets)
            )
            assert [(answer.status, answer.json().get("outcome")) for answer in answers] == [
                (503, "refused")
            ] * 7

    run(scenario())


def test_export_waits_for_a_majority_after_the_listing():
    async def scenario():
        async with strong_cluster(3, partitions=1) as cluster:
            leader = replicas_of(cluster, b"k")[0]
            await call(cluster, leader, "SET", "k", "1")
            coordinator = cluster.node(leader)
            scan = coordinator.listing.page

            async def scan_and_cut(*arguments, **options):
                page = await scan(*arguments, **options)
                cluster.cut(leader)
                return page

            coordinator.listing.page = scan_and_cut
            assert (await ask(cluster, leader, "GET", "/v1/lines/0")).status == 503

    run(scenario())
