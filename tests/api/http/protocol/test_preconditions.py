"""Writes with If-Match and If-None-Match, on whole nodes."""

from __future__ import annotations

import asyncio

import pytest

from tests.api.http.socketless import ask, fits, send
from tests.features.consistent.harness import at_rest, call, replicas_of, strong_cluster
from tests.node.cluster import run

KEY = "/v1/kv/0/k"


def test_preconditions_are_enforced_through_every_node():
    """The leader, a follower and a node without a replica give the same responses."""

    async def scenario():
        async with strong_cluster(4) as cluster:
            for name in cluster.names:

                async def status(method, header, tags, name=name):
                    body = b"value" if method == "PUT" else None
                    return (await ask(cluster, name, method, KEY, {header: tags}, body)).status

                assert await status("PUT", "If-Match", "*") == 412
                assert await status("DELETE", "If-Match", "*") == 412
                created = await ask(cluster, name, "PUT", KEY, {"If-None-Match": "*"}, b"first")
                tag = created.headers["etag"]
                assert created.status == 204
                for other in cluster.names:
                    for method in ("GET", "HEAD"):
                        assert (await ask(cluster, other, method, KEY)).headers["etag"] == tag
                assert await status("GET", "If-None-Match", tag) == 304
                for header, tags in (
                    ("If-None-Match", "*"),
                    ("If-None-Match", f'"other", {tag}'),
                    ("If-None-Match", f"W/{tag}"),
                    ("If-Match", f"W/{tag}"),
                    ("If-Match", '"other"'),
                ):
                    assert await status("PUT", header, tags) == 412, tags
                    assert await status("DELETE", header, tags) == 412, tags
                assert (await ask(cluster, name, "GET", KEY)).body == b"first"
                assert await status("PUT", "If-Match", f'"a,b", {tag}') == 204
                refused = await ask(cluster, name, "PUT", KEY, {"If-Match": tag}, b"late")
                assert fits(refused.json(), "Problem")
                assert (refused.json()["code"], refused.json()["outcome"]) == ("CONDITION", "refused")
                assert await status("PUT", "If-None-Match", tag) == 204
                assert await status("PUT", "If-Match", "*") == 204
                as_json = await ask(cluster, name, "GET", KEY, {"Accept": "application/json"})
                assert as_json.headers["etag"] != (await ask(cluster, name, "GET", KEY)).headers["etag"]
                assert await status("DELETE", "If-Match", as_json.headers["etag"]) == 204
                assert (await ask(cluster, name, "GET", KEY)).status == 404

    run(scenario())


def test_one_of_concurrent_writers_with_the_same_etag_wins():
    async def scenario():
        async with strong_cluster(3) as cluster:
            tag = (await ask(cluster, "n1", "PUT", KEY, None, b"0")).headers["etag"]
            names = cluster.names * 3
            writes = (
                ask(cluster, name, "PUT", KEY, {"If-Match": tag}, b"%d" % number)
                for number, name in enumerate(names)
            )
            statuses = [answer.status for answer in await asyncio.gather(*writes)]
            assert sorted(statuses) == [204] + [412] * 8
            assert (await ask(cluster, "n2", "GET", KEY)).body == b"%d" % statuses.index(204)

    run(scenario())


@pytest.mark.parametrize(
    "commands",
    [
        [("SET", "k", "5")],
        [("INCR", "k")],
        [("INCR", "k"), ("DECR", "k")],
        [("DEL", "k"), ("SET", "k", "5")],
        [("PEXPIRE", "k", 100_000)],
    ],
)
def test_each_write_changes_the_tag(commands):
    """A value that changed and then changed back is a new version (ABA)."""

    async def scenario():
        async with strong_cluster(1) as cluster:
            tag = (await ask(cluster, "n1", "PUT", KEY, None, b"5")).headers["etag"]
            for words in commands:
                assert not (await call(cluster, "n1", *words)).startswith(b"-")
            assert (await ask(cluster, "n1", "PUT", KEY, {"If-Match": tag}, b"late")).status == 412

    run(scenario())


def test_increment_changes_the_tag_in_an_eventually_consistent_bucket():
    async def scenario():
        async with strong_cluster(1) as cluster:
            await ask(cluster, "n1", "PUT", "/v1/kv/plain/k", None, b"5")
            tag = (await ask(cluster, "n1", "GET", "/v1/kv/plain/k")).headers["etag"]
            await send(cluster, "n1", "POST", "/v1/counters/plain/k", {"add": 1})
            answer = await ask(cluster, "n1", "GET", "/v1/kv/plain/k", {"If-None-Match": tag})
            assert (answer.status, answer.body) == (200, b"6")

    run(scenario())


def test_etag_survives_leader_failover_but_not_expiry():
    async def scenario():
        async with strong_cluster(3) as cluster:
            leader, second, _ = replicas_of(cluster, b"k")
            tag = (await ask(cluster, leader, "PUT", KEY, None, b"1")).headers["etag"]
            cluster.crash(leader)
            await at_rest(cluster)
            answer = await ask(cluster, second, "PUT", f"{KEY}?ttl_ms=100", {"If-Match": tag}, b"2")
            assert answer.status == 204
            await cluster.pass_s(0.2)
            assert (
                await ask(cluster, second, "DELETE", KEY, {"If-Match": answer.headers["etag"]})
            ).status == 412
            assert (await ask(cluster, second, "PUT", KEY, {"If-None-Match": "*"}, b"3")).status == 204

    run(scenario())


def test_leader_without_a_majority_does_not_report_a_failed_condition():
    """A new leader may have deleted the key."""

    async def scenario():
        async with strong_cluster(3) as cluster:
            leader = replicas_of(cluster, b"k")[0]
            await ask(cluster, leader, "PUT", KEY, None, b"1")
            cluster.cut(leader)
            failing, holding = await asyncio.gather(
                ask(cluster, leader, "PUT", KEY, {"If-None-Match": "*"}, b"2"),
                ask(cluster, leader, "PUT", KEY, {"If-Match": "*"}, b"2"),
            )
            assert (failing.status, failing.json()["outcome"]) == (503, "refused")
            assert (holding.status, holding.json()["outcome"]) == (503, "unknown")

    run(scenario())


def test_malformed_and_unsupported_conditions_are_refused():
    async def scenario():
        async with strong_cluster(1) as cluster:
            await call(cluster, "n1", "SADD", "set", "a")
            for method, target, headers, status, message in (
                ("PUT", KEY, {"If-None-Match": "abc"}, 400, "in double quotes"),
                ("PUT", KEY, {"If-None-Match": '"a", *'}, 400, "in double quotes"),
                ("PUT", KEY, {"If-Match": ""}, 400, "in double quotes"),
                ("PUT", KEY, {"If-Unmodified-Since": "today"}, 400, "send If-Match instead"),
                ("PUT", "/v1/kv/plain/k", {"If-None-Match": "*"}, 400, "or use a strongly consistent bucket"),
                ("DELETE", "/v1/kv/plain/k", {"If-Match": "*"}, 400, "not supported for this write"),
                ("DELETE", "/v1/sets/0/set", {"If-Match": "*"}, 400, "not supported for this write"),
                ("DELETE", "/v1/kv/0/set", {"If-Match": "*"}, 409, "holds a set"),
            ):
                answer = await ask(cluster, "n1", method, target, headers, b"")
                assert (answer.status, message in answer.json()["detail"]) == (status, True), answer
            assert await call(cluster, "n1", "EXISTS", "k", "set") == b":1\r\n"

    run(scenario())
