"""A listing omits no keys because of a conversion or a replica's data loss."""

from __future__ import annotations

import asyncio
import json

import pytest

from sadik.api.http.routes.line_export import Lines
from sadik.api.resp.commands import whole_buckets
from sadik.cli.remote import HttpReply, RemoteError
from sadik.cli.transfer.line_requests import pages_of
from sadik.errors import InvalidRequest, Unavailable
from sadik.node.buckets.bucket import ConversionPhase
from sadik.sim.runtime.files import SimFiles
from tests.commands.nodes import Error, serving
from tests.features.keyspace.scenarios import set_properties, wait_for_phase
from tests.node.cluster import BUCKET, run

KEYS = sorted(f"k{number}" for number in range(40))


async def write(caller):
    await caller.pipeline([["SET", key, 1] for key in KEYS])


def lines_at(nodes, name):
    server = nodes.server(name)
    clock = nodes.running[name].clock
    return Lines(
        server.node.buckets,
        server.node.listing,
        server.values,
        server.run,
        server.find_refused,
        clock,
        1 << 20,
    )


def test_a_node_with_a_new_disk_lists_the_keys_of_the_other_replicas():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await write(nodes.caller("n1"))
            await nodes.kill("n3")
            node = await nodes.restart("n3", files=SimFiles())
            # A node that joins through a seed detects this by itself.
            node.anti_entropy.is_empty = True
            assert sorted(await nodes.caller("n3")("KEYS", "*")) == KEYS
            assert node.keyspace.keys_here(BUCKET) == 0
            reply = await set_properties(nodes.caller("n1"), together=True)
            assert reply["together"]
            assert sorted(await nodes.caller("n3")("KEYS", "*")) == KEYS

    run(scenario())


def test_an_export_has_the_keys_that_its_node_has_missed():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await nodes.cut_off("n3")
            await write(nodes.caller("n1"))
            await nodes.heal_behind("n3")
            lines, cursor = await lines_at(nodes, "n3").page(BUCKET, 0)
            assert (lines.count(b"\n"), cursor) == (len(KEYS), 0)

    run(scenario())


def test_an_export_has_the_lists_and_streams_that_only_other_nodes_hold():
    async def scenario():
        async with serving(5, "plain") as nodes:
            await nodes.caller("n1").pipeline([["RPUSH", key, key] for key in KEYS[::2]])
            await nodes.caller("n1").pipeline([["XADD", key, "1-1", "f", key] for key in KEYS[1::2]])
            return await lines_at(nodes, "n2").part(BUCKET, 0, b"")

    page, *following = run(scenario())
    lines = {line["key"]: line for line in map(json.loads, page.splitlines())}
    assert (sorted(lines), following) == (KEYS, [0, b""])
    assert all([*lines[key]["list"].values()] == [key] for key in KEYS[::2])
    assert all(["f", key] in lines[key]["stream"].values() for key in KEYS[1::2])


def test_an_export_fails_if_all_live_replicas_have_lost_data():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await write(nodes.caller("n1"))
            for name in nodes.names:
                nodes.node(name).anti_entropy.is_empty = True
            with pytest.raises(Unavailable, match="have lost data"):
                await lines_at(nodes, "n1").page(BUCKET, 0)

    run(scenario())


def test_scan_by_type_fails_if_the_types_cannot_be_read():
    async def scenario():
        async with serving(3, "plain") as nodes:
            caller = nodes.caller("n1")
            await write(caller)
            await nodes.cut_off("n1")
            assert isinstance(await caller("SCAN", 0, "TYPE", "string"), Error)

    run(scenario())


def test_keys_is_complete_during_a_conversion(monkeypatch):
    monkeypatch.setattr(whole_buckets, "KEYS_PAGE", 3)

    async def scenario():
        async with serving(4, "plain") as nodes:
            await write(nodes.caller("n1"))
            nodes.delay, reader = lambda: 0.002, nodes.caller("n4")
            converting = asyncio.ensure_future(set_properties(nodes.caller("n1"), slots=False))
            while not converting.done():
                assert sorted(await reader("KEYS", "*")) == KEYS

    run(scenario())


def test_an_export_fails_if_a_conversion_changes_the_key_order():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await write(nodes.caller("n1"))
            nodes.jitter(1)
            lines = lines_at(nodes, "n2")
            before = lines.key_order(BUCKET)
            converting = asyncio.ensure_future(set_properties(nodes.caller("n1"), together=True))
            await wait_for_phase(nodes, "n2", ConversionPhase.PAUSED)
            with pytest.raises(Unavailable, match="is being converted"):
                await lines.page(BUCKET, 0)
            await converting
            return before, before, lines.key_order(BUCKET)

    class Node:
        orders = iter(run(scenario()))

        def ask(self, *request, **options):
            return HttpReply(200, {"x-sadik-cursor": "7", "x-sadik-order": next(self.orders)}, b"line\n")

    pages = pages_of(Node(), BUCKET)
    assert [next(pages), next(pages)] == [b"line\n"] * 2
    with pytest.raises(RemoteError, match="converted during its export"):
        next(pages)


def test_a_cursor_from_before_a_conversion_is_refused():
    async def scenario():
        async with serving(1, "plain") as nodes:
            await write(caller := nodes.caller("n1"))
            stale = []
            for together in (True, False):
                stale.append((await caller("SCAN", 0))[0])
                await set_properties(caller, together=together)
                for cursor in stale:
                    assert (await caller("SCAN", cursor)).text.startswith("ERR invalid cursor")
                    with pytest.raises(InvalidRequest, match="was converted"):
                        await lines_at(nodes, "n1").page(BUCKET, int(cursor))
                cursor, first = await caller("SCAN", 0)
                assert sorted(first + (await caller("SCAN", cursor, "COUNT", 100))[1]) == KEYS

    run(scenario())


def test_the_cursor_of_a_collection_continues_after_a_conversion():
    async def scenario():
        async with serving(1, "plain") as nodes:
            caller = nodes.caller("n1")
            await caller("SADD", "set", *range(600))
            cursor, first = await caller("SSCAN", "set", 0, "COUNT", 300)
            await set_properties(caller, together=True)
            _, rest = await caller("SSCAN", "set", cursor, "COUNT", 1000)
            assert sorted(map(int, first + rest)) == list(range(600))

    run(scenario())
