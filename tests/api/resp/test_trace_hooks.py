"""Each key of a client's command is one request of a trace, whichever way the command runs."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import pytest

from sadik.api.resp.trace_hooks import tap
from sadik.api.traces import TracedRequest
from sadik.sim.testbed import Testbed, measure, steady
from tests.api.resp_node import command, configuration, running


def traced_requests(lines: Sequence[str], **options: object) -> list[TracedRequest]:
    """The traced requests of a pipeline. The key ``old`` holds 5 bytes beforehand."""
    requests: list[TracedRequest] = []

    async def scenario() -> None:
        async with running(configuration(**options)) as world:
            client = world.connect()
            await client.call(b"SET", b"old", b"12345")
            with tap(world.server.batcher, world.server.executor, requests.extend):
                client.send(*(command(*line.encode().split(b" ")) for line in lines))
                assert len(await client.wait(1 + len(lines))) == 1 + len(lines)
            await client.call(b"GET", b"old")

    asyncio.run(scenario())
    return requests


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        (["GET old", "GET new"], ["get old 5 0", "get new 0 0"]),
        (["GET old", "SETEX k 9 1", "EXISTS k"], ["get old 5 0", "set k 1 9", "get k 0 0"]),
        (["MGET new old"], ["get new 0 0", "get old 5 0"]),
        (["SET k ex", "SET k abc EX 60", "PSETEX k 1500 abcd"], ["set k 2 0", "set k 3 60", "set k 4 2"]),
        (["MSET a 1 b 22", "DEL a b"], ["set a 1 0", "set b 2 0", "delete a 0 0", "delete b 0 0"]),
        (["SETNX k 12", "SET k 123 NX PX 10", "SET k 1 XX"], ["add k 2 0", "add k 3 1", "replace k 1 0"]),
        (["INCRBY n 10", "APPEND old 67"], ["incr n 2 0", "append old 2 0"]),
        (["HSET h f 123", "HGET h f", "EXPIRE h 9"], ["replace h 4 0", "get h 3 0", "replace h 1 0"]),
        (["SADIK.GET old", "SADIK.GET new"], ["gets old 5 0", "gets new 0 0"]),
        (["SADIK.PUT k  abc TTL_MS 2000", "SADIK.DEL k "], ["put k 3 2", "delete k 0 0"]),
        (["SADIK.PUT k context abc"], ["cas k 3 0"]),
        (["WATCH old", "MULTI", "GET old", "SETEX k 9 1", "EXEC"], ["get old 5 0", "set k 1 9"]),
        (["PING", "DBSIZE", "GET", "NONSENSE old", "PUBLISH a b"], []),
    ],
)
def test_commands_become_requests(lines: list[str], expected: list[str]) -> None:
    actual = [
        f"{request.operation} {request.key.decode()} {request.value_bytes} {request.ttl_s}"
        for request in traced_requests(lines)
    ]
    assert sorted(actual) == sorted(expected)


def test_a_request_names_its_bucket_and_its_connection() -> None:
    requests = traced_requests(["GET k", "SELECT 1", "GET k", "SADIK.GET k"])
    assert [(request.bucket, request.client) for request in requests] == [
        (b"0", "1"),
        (b"1", "1"),
        (b"1", "1"),
    ]


def test_commands_that_run_again_count_once() -> None:
    """A batch reads at most 16 MiB, and leaves the further reads of the pipeline for later."""
    requests = traced_requests([f"SET big {'x' * 1_000_000}", *["GET big"] * 20, "DEL big"])
    assert [request.operation for request in requests] == ["set", *["get"] * 20, "delete"]


def test_tap_leaves_no_hooks_behind() -> None:
    async def scenario() -> None:
        async with running() as world:
            batcher, executor = world.server.batcher, world.server.executor
            with tap(batcher, executor, list):
                assert batcher.on_answered is not None
                assert executor.taps
            assert (batcher.on_answered, executor.taps) == (None, [])

    asyncio.run(scenario())


def test_forwarded_command_is_traced_only_by_the_receiving_node() -> None:
    async def scenario(bed: Testbed) -> list[int]:
        per_node: list[list[TracedRequest]] = [[] for _ in bed.nodes]
        taps = [
            tap(node.serving.resp.batcher, node.serving.resp.executor, own.extend)
            for node, own in zip(bed.nodes, per_node, strict=True)
        ]
        for node_tap in taps:
            node_tap.__enter__()
        client = bed.client(node=0)
        for key in (b"%d" % number for number in range(10)):
            for words in ((b"SET", key, b"1"), (b"GETSET", key, b"2"), (b"GET", key), (b"SADD", b"s", key)):
                await client.ask(key, *words)
        return list(map(len, per_node))

    assert measure(scenario, steady(nodes=5)) == [40, 0, 0, 0, 0]
