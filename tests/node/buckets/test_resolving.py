"""A bucket's resolver decides what commands see of siblings. A resolver that fails loses nothing."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from sadik.kernels import versions
from sadik.node.buckets.bucket import ConversionPhase
from sadik.node.buckets.registry import BucketProperties
from sadik.sim.testbed import Testbed, measure, steady
from tests.commands.nodes import WAYS, Caller, Error, Nodes, Status, serving
from tests.installed import installed
from tests.node.cluster import run

EXAMPLE = Path(__file__).parents[3] / "docs" / "example"
OK = Status("OK")


def raising(values: list[bytes]) -> bytes:
    raise KeyError("no\r\nprice")


def exiting(values: list[bytes]) -> bytes:
    raise SystemExit(3)


def textual(values: list[bytes]) -> str:
    return "text"


@pytest.fixture(autouse=True)
def resolvers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.syspath_prepend(EXAMPLE)
    own = {name: f"tests.node.buckets.test_resolving:{name}" for name in ("raising", "exiting", "textual")}
    with installed(tmp_path, {"sadik.resolvers": own | {"cart": "sadik_example.resolver:cart"}}):
        yield


async def change(nodes: Nodes, **changes: object) -> Any:
    """Change database 0 and wait until all nodes know. Return the properties, or the error."""
    reply = await nodes.caller("n1")("SADIK.BUCKET", "SET", json.dumps(changes))
    await nodes.wait_until(
        lambda: len({instance.node.buckets.get(b"0").properties for instance in nodes.running.values()}) == 1,
        "all know",
    )
    return reply if isinstance(reply, Error) else json.loads(reply)


async def put_siblings(client: Caller, key: str, *values: str) -> None:
    """Write the values as concurrent siblings, the newest last."""
    for value in values:
        assert not isinstance(await client("SADIK.PUT", key, "", value), Error)


async def siblings(client: Caller, key: str) -> list[str]:
    return [value for value, _, _ in (await client("SADIK.GET", key))[1]]


CARTS = [
    ([["GET", "$"]], ["bread, milk"], ["bread", "milk"]),
    ([["MGET", "$", "$"]], [["bread, milk"] * 2], ["bread", "milk"]),
    ([["STRLEN", "$"], ["GETRANGE", "$", 7, 10], ["EXISTS", "$"]], [11, "milk", 1], ["bread", "milk"]),
    ([["BITCOUNT", "$", 7, 7], ["GETBIT", "$", 57]], [5, 1], ["bread", "milk"]),
    ([["APPEND", "$", ", tea"], ["GET", "$"]], [16, "bread, milk, tea"], ["bread, milk, tea"]),
    ([["SETRANGE", "$", 0, "B"]], [11], ["Bread, milk"]),
    ([["GETSET", "$", "tea"], ["GET", "$"]], ["bread, milk", "tea"], ["tea"]),
    ([["GET", "$"], ["SET", "$", "tea"], ["GET", "$"]], ["bread, milk", OK, "tea"], ["tea"]),
    ([["SET", "$", "tea", "IFEQ", "bread"], ["SET", "$", "x", "IFEQ", "bread, milk"]], [None, OK], ["x"]),
    ([["DELEX", "$", "IFEQ", "bread"], ["DELEX", "$", "IFEQ", "bread, milk"]], [0, 1], []),
    ([["GETDEL", "$"], ["GET", "$"]], ["bread, milk", None], []),
    ([["GETEX", "$", "EX", 1000]], ["bread, milk"], ["bread, milk"]),
    ([["EXPIRE", "$", 1000], ["GET", "$"]], [1, "bread, milk"], ["bread, milk"]),
    ([["COPY", "$", "$2"], ["GET", "$2"]], [1, "bread, milk"], ["bread", "milk"]),
]
"""Commands on the siblings milk and bread, their replies, and the siblings that they leave."""
SCORES = [
    ([["INCR", "$"], ["INCR", "$"], ["GET", "$"]], [31, 32, "32"], ["32"]),
    ([["INCRBYFLOAT", "$", "0.5"], ["GET", "$"]], ["30.5", "30.5"], ["30.5"]),
]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(
    ("resolver", "values", "cases"),
    [("cart", ("milk", "bread"), CARTS), ("greatest", ("30", "4"), SCORES)],
    ids=["cart", "greatest"],
)
def test_commands_see_the_resolved_value(way: str, resolver: str, values: Any, cases: Any) -> None:
    """At each of four nodes, so that some commands are forwarded."""

    async def scenario() -> None:
        async with serving(4, "plain") as nodes:
            assert (await change(nodes, resolver=resolver))["resolver"] == resolver
            for name in nodes.names:
                client = nodes.caller(name)
                for number, (commands, replies, left) in enumerate(cases):
                    key = f"{{{name}-{number}}}"
                    await put_siblings(client, key, *values)
                    sent = [[str(word).replace("$", key) for word in words] for words in commands]
                    assert await client.run(way, sent, [key, f"{key}2"]) == replies, sent
                    assert await siblings(client, key) == left, sent

    run(scenario())


def test_both_sides_of_a_network_partition_resolve_to_one_value_before_any_repair() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            await change(nodes, resolver="cart")
            await nodes.cut_off("n3")
            assert await nodes.caller("n1")("SET", "cart", "milk") == OK
            await nodes.heal_behind("n3")
            actor, timestamp = 5, versions.timestamp_max(nodes.holds("n1", b"cart")) + 1
            nodes.put("n3", b"cart", versions.event(b"", None, actor, timestamp, payload=b"bread"))
            assert await nodes.caller("n3")("GET", "cart") == "bread, milk"

    run(scenario())


def test_other_buckets_of_a_batch_keep_the_newest_value() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            await change(nodes, resolver="cart")
            clients = [nodes.caller("n1") for _ in range(4)]
            for client in clients[1::2]:
                await client("SELECT", 1)
            for client in clients[:2]:
                await put_siblings(client, "k", "milk", "bread")
            for number, client in enumerate(clients):
                await client.send(["GET", "k"], ["SET", number, number], ["GET", number])
            for number, client in enumerate(clients):
                assert await client.take(3) == ["bread" if number % 2 else "bread, milk", OK, str(number)]

    run(scenario())


def test_resolver_is_called_only_for_siblings_of_a_string() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            await change(nodes, resolver="raising")
            client = nodes.caller("n2")
            commands = [["SET", "k", "1"], ["INCR", "k"], ["GET", "k"], ["HSET", "h", "f", "v"]]
            assert await client.pipeline([*commands, ["HGET", "h", "f"]]) == [OK, 2, "2", 1, "v"]
            await put_siblings(client, "beside", "milk")
            await client("SADIK.DEL", "beside", "")
            assert await client("GET", "beside") is None
            await put_siblings(client, "beside", "bread")
            assert isinstance(await client("GET", "beside"), Error)

    run(scenario())


@pytest.mark.parametrize("default", [None, "newest"])
def test_default_leaves_no_trace_in_the_properties(default: str | None) -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            before, client = await change(nodes), nodes.caller("n2")
            await put_siblings(client, "k", "milk", "bread")
            await change(nodes, resolver="oldest")
            nodes.crash("n2")
            await nodes.restart("n2")
            client = nodes.caller("n2")
            assert (await change(nodes, w=3))["resolver"] == "oldest"
            assert await client("GET", "k") == "milk"
            assert await change(nodes, resolver=default, w=None) == before
            assert await client("GET", "k") == "bread"
            assert (await client("SADIK.GET", "k", "resolve", "R", 3))[2] is None
            assert not nodes.node("n2").buckets.slow_path_only

    run(scenario())


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        (
            {"resolver": "carts"},
            "unknown resolver 'carts'; available: cart, exiting, greatest, newest",
        ),
        ({"resolver": ""}, "resolver must be a name"),
        ({"resolver": True}, "resolver must be"),
        ({"resolver": "cart", "lww": True}, "resolver cannot be combined with lww"),
        ({"resolver": "cart", "consistent": True}, "resolver cannot be combined with consistent"),
    ],
)
def test_wrong_property_is_refused(changes: dict[str, object], text: str) -> None:
    async def scenario() -> None:
        async with serving(1, "plain") as nodes:
            assert text in repr(await change(nodes, **changes))
            assert "resolver" not in await change(nodes)

    run(scenario())


@pytest.mark.parametrize(
    ("resolver", "reason"),
    [
        ("raising", "the resolver 'raising' raised KeyError"),
        ("exiting", "the resolver 'exiting' raised SystemExit"),
        ("textual", "the resolver 'textual' returned str, not bytes"),
        ("elsewhere", "unknown resolver 'elsewhere'; available: cart"),
    ],
)
def test_resolver_failure_is_reported_and_loses_nothing(resolver: str, reason: str, caplog: Any) -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            # As if the property came from a node that has the resolver installed.
            nodes.node("n1").buckets.set_properties(b"0", BucketProperties(resolver=resolver))
            assert (await change(nodes, siblings_max=9))["resolver"] == resolver
            client = nodes.caller("n2")
            await put_siblings(client, "k", "1", "2")
            for way in WAYS:
                for words in (["GET"], ["APPEND", "x"], ["INCR"], ["EXPIRE", 9], ["GETDEL"], ["GETSET", "x"]):
                    reply = await client.run(way, [[words[0], "k", *words[1:]]], ["k"])
                    assert f"cannot resolve the siblings of this key: {reason}" in repr(reply), words
            context, values, error = await client("SADIK.GET", "k", "RESOLVE")
            assert [value for value, _, _ in values] == ["2", "1"]
            assert f"ERR node n2 cannot resolve the siblings of this key: {reason}" in repr(error)
            assert await client.pipeline([["EXISTS", "k"], ["TTL", "k"]]) == [1, -1]
            await client("SADIK.PUT", "k", context, "3")
            assert await client("GET", "k") == "3"

    run(scenario())
    assert 1 <= sum(reason in record.getMessage() for record in caplog.records) <= 3


def test_conversion_keeps_siblings_and_resolves_them_meanwhile() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            await change(nodes, resolver="cart")
            client, operator = nodes.caller("n2"), nodes.caller("n1")
            await put_siblings(client, "k", "milk", "bread")
            nodes.jitter(1)
            await operator.send(["SADIK.BUCKET", "SET", '{"together": true}'])
            phases = set()
            while not operator.arrived():
                conversion = nodes.node("n2").buckets.get(b"0").conversion
                phases.add(conversion and conversion.phase)
                assert await client("GET", "k") == "bread, milk"
            assert ConversionPhase.COPYING in phases
            assert json.loads(operator.arrived()[0])["resolver"] == "cart"
            assert await siblings(client, "k") == ["bread", "milk"]

    run(scenario())


def test_simulated_cluster_calls_the_resolver_of_a_package() -> None:
    async def scenario(bed: Testbed) -> object:
        await bed.set_properties(resolver="cart")
        client = bed.client()
        for value in (b"milk", b"bread"):
            await client.ask(b"k", b"SADIK.PUT", b"k", b"", value)
        return await bed.client().ask(b"k", b"GET", b"k")

    assert measure(scenario, steady(nodes=4)) == b"bread, milk"
