"""INFO: the sections that are asked for, and addresses that their reader can use."""

from __future__ import annotations

import asyncio
import json

import pytest

from sadik.api import process
from sadik.settings import Address
from tests.api.resp_harness import decode
from tests.api.resp_node import Client, World, run_with_client, running


def test_info_has_the_sections_that_are_asked_for() -> None:
    """Names are case-insensitive and can be combined; long sections appear only on demand, as in Redis."""

    async def scenario(world: World, client: Client) -> None:
        async def sections(*names: bytes) -> list[str]:
            text = decode(await client.call(b"INFO", *names)).decode()
            return [line[2:] for line in text.splitlines() if line.startswith("# ")]

        default_sections = await sections()
        assert await sections(b"default") == default_sections
        assert set(await sections(b"ALL")) - set(default_sections) == {"Commandstats", "Latencystats"}
        assert await sections(b"everything") == await sections(b"all")
        assert await sections(b"keyspace", b"SERVER", b"server", b"nosuch") == ["Server", "Keyspace"]
        assert set(await sections(b"default", b"commandstats")) - set(default_sections) == {"Commandstats"}

    run_with_client(scenario)


@pytest.mark.parametrize("wildcard", ["0.0.0.0", "::"])
def test_wildcard_listener_is_not_advertised_as_loopback(wildcard: str) -> None:
    """--resp 0.0.0.0:7379 and peers on loopback: a client elsewhere would write to its own machine's node."""
    assert process.advertised_at(Address(wildcard, 7379), Address("127.0.0.1", 7381)) == ""
    assert process.advertised_at(Address("127.0.0.1", 7379), Address("127.0.0.1", 7381)) == "127.0.0.1:7379"
    assert process.advertised_at(Address(wildcard, 7379), Address("10.0.0.1", 7381)) == "10.0.0.1:7379"


def test_layout_and_info_describe_the_cluster() -> None:
    """SADIK.LAYOUT is for clients that do their own routing; INFO is for people and their tools."""

    async def scenario() -> None:
        async with running() as world:
            client = world.connect()
            layout = await client.call(b"SADIK.LAYOUT")
            assert json.loads(layout.split(b"\r\n", 1)[1]) == world.node.about.client_layout(b"0")
            tag = world.node.about.client_layout(b"0")["tag"].encode()
            assert await client.call(b"SADIK.LAYOUT", tag) == b"$-1\r\n"
            assert await client.call(b"SADIK.LAYOUT", b"another") == layout
            assert b"wrong number of arguments" in await client.call(b"SADIK.LAYOUT", tag, tag)
            info = await client.call(b"INFO", b"cluster")
            lines = info.split(b"\r\n")[2:]
            assert lines[0] == b"cluster_enabled:0"
            assert {b"members:1", b"live_members:1", b"layout_version:1", b"hints:0"} <= set(lines)

    asyncio.run(scenario())
