"""Statistics of the RESP server: each command and each error is counted once, by name."""

from __future__ import annotations

import asyncio
import errno
import re
from pathlib import Path

import sadik
from sadik.commands.core.values import Failure
from sadik.commands.monitoring.instruments import INVENTED_MAX, KINDS, RespInstruments
from sadik.metrics.registry import Registry
from sadik.sim.runtime.files import Fault, SimFiles
from tests.api.resp_harness import decode
from tests.api.resp_node import Client, HandWorker, World, command, configuration, run_with_client, running


async def info_fields(client: Client, *sections: bytes) -> dict[str, str]:
    lines = decode(await client.call(b"INFO", *sections)).decode().splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def test_every_error_reply_is_counted() -> None:
    """This covers failed, refused and unknown commands, errors inside MULTI, and protocol errors."""

    async def scenario(world: World, client: Client) -> None:
        for words in (["XGROUP", "k"], ["NOSUCH"], ["GET"], ["SET", "a", "b", "c"], ["CONFIG", "NOSUCH"]):
            assert (await client.call(*map(str.encode, words))).startswith(b"-ERR")
        for words in (["MULTI"], ["SETRANGE", "k", "x", "y"], ["SADIK.GET", "k", "R", "9"]):
            await client.call(*map(str.encode, words))
        assert (await client.call(b"EXEC")).count(b"-") == 2
        malformed_client = world.connect()
        malformed_client.send(b"*1\r\n!\r\n")
        await malformed_client.wait(1)
        found = await info_fields(client, b"stats", b"errorstats")
        errors = {name: value for name, value in found.items() if "error" in name}
        assert errors == {"total_error_replies": "8", "errorstat_ERR": "count=8"}
        assert world.server.instruments.error_replies.value == 8
        await client.call(b"CONFIG", b"RESETSTAT")
        found = await info_fields(client, b"stats", b"errorstats")
        assert found["total_error_replies"] == "0"
        assert not any(name.startswith("errorstat_") for name in found)
        assert world.server.instruments.error_replies.value == 8

    run_with_client(scenario)


def test_errors_with_arbitrary_codes_are_counted() -> None:
    """Scripts can invent codes. The node's own codes keep their counters, however many were invented
    before."""
    instruments = RespInstruments(Registry())
    odd = [b"", b" ", b"  x y", b"word", b"\xff\0 x", b"X" * 10_000 + b" x"]
    for text in odd:
        instruments.error(Failure(text.decode("latin-1")))
    assert instruments.errors() == {"ERR": len(odd)}
    for number in range(5000):
        instruments.error(Failure(f"MINE{number} is new"), 2)
    instruments.error(Failure("WRONGTYPE Operation"))
    found = instruments.errors()
    assert (found["MINE0"], found["WRONGTYPE"]) == (2, 1)
    assert len(found) == INVENTED_MAX + 2
    assert sum(found.values()) == instruments.error_replies.value == len(odd) + 10_001


def test_all_error_codes_in_the_source_are_known() -> None:
    """These are the codes of the exception classes, and of the error texts of commands."""
    sources = Path(sadik.__file__).parent
    text = "".join(
        path.read_text() for part in ("api/resp", "commands") for path in (sources / part).rglob("*.py")
    )
    found = re.findall(r'(?:CommandError\(|[^a-z_]error\(| = \(?)\s*f?"([A-Z]{3,}) [A-Za-z{]', text)
    found += re.findall(r'^    code = "([A-Z]+)"', (sources / "errors.py").read_text(), re.MULTILINE)
    # FIELDS begins a piece of syntax.
    assert set(found) - {"FIELDS"} == KINDS


def test_failed_operations_of_a_batch_are_counted() -> None:
    """They are answered one by one, and each is an error reply."""

    async def scenario() -> None:
        worker, files = HandWorker(), SimFiles()
        async with running(configuration(storage={"sync": "always"}), worker=worker, files=files) as world:
            client = world.connect()
            files.inject(Fault("sync", errno.EIO, times=1))
            client.send(command(b"SET", b"k", b"v") * 3 + command(b"GET", b"none"))
            replies = await client.wait(4)
            assert [reply[:9] for reply in replies] == [b"-STORAGE "] * 3 + [b"$-1\r\n"]
            assert world.server.instruments.errors() == {"STORAGE": 3}
            command_stats = world.server.instruments.command_stats
            assert (command_stats["set"].calls, command_stats["set"].failed) == (3, 3)
            assert (command_stats["get"].calls, command_stats["get"].failed) == (1, 0)
            assert (world.server.instruments.hits.value, world.server.instruments.misses.value) == (0, 1)
            assert world.server.instruments.ok_replies.value == 1

    asyncio.run(scenario())


def test_commands_are_counted_by_name() -> None:
    """The format is the one that redis_exporter and Datadog read. A refused command does not count as a
    call."""

    async def scenario(world: World, client: Client) -> None:
        client.send(command(b"SET", b"k", b"v") * 3 + command(b"GET", b"k") + command(b"GET", b"none") * 2)
        await client.wait(6)
        await client.call(b"MGET", b"k", b"none")
        await client.call(b"STRLEN")
        await client.call(b"SETRANGE", b"k", b"-1", b"x")
        await client.call(b"CONFIG", b"GET", b"hz")
        found = await info_fields(client, b"CommandStats", b"latencystats", b"STATS")
        assert found["cmdstat_set"] == "calls=3,usec=0,usec_per_call=0.00,rejected_calls=0,failed_calls=0"
        assert found["cmdstat_get"].startswith("calls=3,")
        assert found["cmdstat_strlen"].endswith(
            "calls=0,usec=0,usec_per_call=0.00,rejected_calls=1,failed_calls=0"
        )
        assert found["cmdstat_setrange"].endswith("rejected_calls=0,failed_calls=1")
        assert "cmdstat_config|get" in found
        assert found["latency_percentiles_usec_get"] == "p50=0.000,p99=0.000,p99.9=0.000"
        assert (found["keyspace_hits"], found["keyspace_misses"]) == ("2", "3")
        assert found["total_commands_processed"] == "9"
        histogram = decode(await client.call(b"LATENCY", b"HISTOGRAM", b"set", b"config", b"nosuch"))
        assert histogram == [
            *(b"set", [b"calls", 3, b"histogram_usec", [1, 3]]),
            *(b"config|get", [b"calls", 1, b"histogram_usec", [1, 1]]),
        ]

    run_with_client(scenario)


def test_rates_are_of_the_last_second() -> None:
    async def scenario(world: World, client: Client) -> None:
        world.server.instruments.rate(world.clock.monotonic_ns())
        client.send(command(b"GET", b"k") * 50)
        await client.wait(50)
        world.clock.now_ms += 500
        world.server.instruments.rate(world.clock.monotonic_ns())
        assert (await info_fields(client, b"stats"))["instantaneous_ops_per_sec"] == "100"

    run_with_client(scenario)
