"""The error counters match what clients received: each error once, by code, at the client's node."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from functools import partial
from typing import Any

import pytest

from sadik.api.overview.overview import OverviewService
from sadik.commands.monitoring.client_errors import ClientErrors
from sadik.comms.messages import Kind
from sadik.env.awaiting import until
from sadik.metrics import Registry
from tests.api.http.socketless import ask
from tests.commands.nodes import BUCKETS, WAYS, Error, Nodes, serving, wrapped
from tests.node.cluster import run

COMMANDS = (
    ("HINCRBY", "f", 1),
    ("HGETALL",),
    ("GET",),
    ("SET", "v"),
    ("INCR",),
    ("RPUSH", "v"),
    ("LPOP",),
    ("DEL",),
    ("EXPIRE", "soon"),
    ("ZADD", 1, "m"),
)


def counter_of(nodes: Nodes, name: str) -> ClientErrors:
    return nodes.running[name].server.instruments.client_errors


def codes_in(reply: Any) -> list[str]:
    if isinstance(reply, list):
        return [code for element in reply for code in codes_in(element)]
    return [reply.text.partition(" ")[0]] if isinstance(reply, Error) else []


async def work(nodes: Nodes, way: str, rng: random.Random, got: Counter[str]) -> None:
    client = nodes.caller("n2")
    for _ in range(12):
        key = f"key{rng.randrange(8)}"
        chosen = rng.choices(COMMANDS, k=1 if way == "alone" else 3)
        commands = [[name, key, *rest] for name, *rest in chosen]
        if way == "eval":
            # An error inside a script counts for the client only if the script returns it.
            requests = [
                ["EVAL", "redis.pcall('NOSUCH') return redis.call(unpack(ARGV))", 1, key, *commands[0]]
            ]
        else:
            requests = wrapped(way, commands, [key])
        got.update(codes_in(await client.pipeline(requests)))


async def work_by_http(nodes: Nodes, rng: random.Random, got: Counter[str]) -> None:
    for _ in range(12):
        method, route, body = rng.choice(
            [
                ("GET", "kv", None),
                ("PUT", "kv", b"v"),
                ("GET", "sets", None),
                ("POST", "counters", b'{"add":1}'),
            ]
        )
        headers = {"Content-Type": "application/json"} if body else None
        response = await ask(nodes, "n2", method, f"/v1/{route}/0/key{rng.randrange(8)}", headers, body)
        if response.status >= 400 and response.status != 404:
            got[response.json()["code"]] += 1
        await ask(nodes, "n2", "GET", "/ready")


def has_call_in_flight(nodes: Nodes, name: str) -> bool:
    return Kind.CALLS in nodes.node("n2").peers.calls_to(name).values()


@pytest.mark.parametrize("bucket", BUCKETS)
def test_each_error_is_counted_once_while_nodes_die(bucket: str) -> None:
    async def scenario() -> None:
        rng, got = random.Random(1), Counter[str]()
        async with serving(3, bucket) as nodes:
            nodes.jitter(1)
            for dying in ("n3", "n1"):
                clients = asyncio.gather(
                    *(work(nodes, way, rng, got) for way in WAYS * 2), work_by_http(nodes, rng, got)
                )
                await nodes.pass_s(0.004)
                # Only a write that is in flight to the dying node, without a reply yet, is certain to fail.
                nodes.cut(dying)
                await nodes.pass_s(0.02)
                await until(partial(has_call_in_flight, nodes, dying), 1000)
                nodes.crash(dying)
                await clients
                assert counter_of(nodes, "n2").counts() == got
                assert got["UNAVAILABLE"]
                if dying == "n3":
                    assert counter_of(nodes, "n1").counts() == {}
            assert got.keys() >= {"WRONGTYPE", "ERR"}

    run(scenario())


def test_an_update_whose_coordinator_dies_is_in_the_overview_of_every_node() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            clients = [nodes.caller("n2") for _ in range(12)]
            assert isinstance(await nodes.caller("n1")("NOSUCH"), Error)
            overviews = [
                OverviewService(
                    nodes.node(name),
                    clock=nodes.running[name].clock,
                    requests=list,
                    disk=lambda: None,
                    errors=counter_of(nodes, name).counts,
                )
                for name in ("n1", "n2")
            ]
            for overview in overviews:
                overview.start()
            assert isinstance(await nodes.caller("n1")("NOSUCH"), Error)
            nodes.cut("n3")
            for number, client in enumerate(clients):
                await client.send(["HINCRBY", number, "f", 1])
            await nodes.pass_s(0.01)
            nodes.crash("n3")
            failed = len(codes_in([await client.take() for client in clients]))
            assert failed > 1
            await nodes.pass_s(13)
            for overview in overviews:
                document = await overview.document()
                assert document["total"]["errors"] == [
                    {"code": "UNAVAILABLE", "cause": "cluster", "count": failed},
                    {"code": "ERR", "cause": "request", "count": 1},
                ]
                text = f"{failed} requests failed in the last minute on n2, with UNAVAILABLE"
                assert document["troubles"][0]["text"] == text
                assert sum(filter(None, overview.history.document()["failed"])) == failed
            await nodes.pass_s(60)
            for overview in overviews:
                assert (await overview.document())["total"]["errors"] == []
            for overview in overviews:
                overview.stop()

    run(scenario())


def test_failures_have_their_series_before_the_first_one() -> None:
    registry = Registry(process=False)
    ClientErrors(registry)
    labels = {"cause": "cluster", "code": "UNAVAILABLE"}
    assert registry.prometheus.get_sample_value("sadik_client_errors_total", labels) == 0
