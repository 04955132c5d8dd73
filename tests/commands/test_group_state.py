"""The records of consumer groups: how many there are, and that they stay with their stream."""

from __future__ import annotations

import asyncio

import pytest

from sadik.commands.handlers.datatypes import range_removal
from sadik.commands.handlers.streams import entry_writes, group_admin, group_cursor, group_pending
from sadik.commands.handlers.streams.stream_state import read_stream, stream_items
from sadik.comms.messages import Kind
from sadik.features.collections import stream_records as records
from sadik.kernels import typed
from tests.commands.messages import counted
from tests.commands.nodes import OK, Caller, Error, serving
from tests.node.cluster import Cluster, run

READ = "XREADGROUP", "GROUP", "g", "ann"
NEW = "STREAMS", "s", ">"


async def fill(call, count: int, pending: int = 0) -> None:
    assert await call("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM") == OK
    await call.pipeline([["XADD", "s", number + 1, "f", "v"] for number in range(count)])
    if pending:
        await call(*READ, "COUNT", pending, *NEW)


async def stream_of(nodes, name="n1"):
    return await nodes.members(name, b"s", typed.STREAM)


def state_of(members):
    with pytest.raises(StopIteration) as end:
        next(read_stream(members))
    return end.value.value


def test_idle_consumers_write_nothing_and_are_not_woken():
    async def scenario():
        async with serving(3, "plain") as nodes:
            call = nodes.caller("n1")
            await fill(call, 2, 2)
            await nodes.caller("n2").send([*READ, "BLOCK", 0, *NEW])
            await nodes.pass_s(0.1)
            before, messages = nodes.local_replica("n1"), counted(nodes)
            for _ in range(5):
                assert await call(*READ, "BLOCK", 300, *NEW) is None
                assert await call("XAUTOCLAIM", "s", "g", "ann", 60000, 0) == ["0-0", [], []]
            assert (nodes.local_replica("n1"), messages[Kind.WAKE]) == (before, 0)
            await nodes.pass_s(5)
            await call(*READ, *NEW)
            ((*_, idle_ms, _, inactive_ms),) = await call("XINFO", "CONSUMERS", "s", "g")
            assert idle_ms < 100 < 6000 < inactive_ms

    run(scenario())


def test_gaps_and_ended_series_are_removed_once_all_replicas_have_all_writes():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await fill(nodes.caller("n1"), 6)
            await nodes.caller("n1")("XDEL", "s", 2, 4)
            await nodes.kill(nodes.preference(b"s")[0])
            await nodes.rest()
            call, gaps = nodes.caller("n1"), records.group_prefix(b"g") + records.GAPS
            await call(*READ, *NEW)
            assert await call("XACK", "s", "g", *range(1, 7)) == 4
            assert len(records.elements_under(await stream_of(nodes), gaps)) == 2
            for hours in (2, 4, 6):
                nodes.set_clocks(hours)
                await nodes.pass_s(1)
                for words in (["XADD", "s", "MAXLEN", 1, "*", "f", "v"], [*READ, "NOACK", *NEW]):
                    for instance in nodes.running.values():
                        instance.node.store.proven = instance.clock.wall_ms() - 60_000 << 16
                    assert not isinstance(await call(*words), Error | None)
            members = await stream_of(nodes)
            # The last id, two counters, the group, its consumer, one series and its entry.
            assert (len(members), records.entries_added(members)) == (7, 9)
            assert len(records.merged_progress([members.get(records.GROUPS + b"g")]).reached) <= 2

    run(scenario())


@pytest.mark.parametrize("way", ["alone", "multi"])
@pytest.mark.parametrize("name", ["n1", "n2"])
def test_long_commands_run_in_parts(monkeypatch, way, name):
    for module in (group_admin, group_cursor, group_pending):
        monkeypatch.setattr(module, "PART_ELEMENTS", 3)
    ids = [f"{number + 1}-0" for number in range(30)]
    entries = [[entry_id, ["f", "v"]] for entry_id in ids]
    steps = [
        ([*READ, "COUNT", 7, *NEW], [["s", entries[:7]]]),
        ([*READ, "BLOCK", 0, *NEW], [["s", entries[7:]]]),
        ([*READ, "STREAMS", "s", 0], [["s", entries]]),
        (["XACK", "s", "g", *ids[:7]], 7),
        (["XCLAIM", "s", "g", "bob", 0, *ids[:15]], entries[7:15]),
        (["XGROUP", "DELCONSUMER", "s", "g", "bob"], 8),
        (["XACKDEL", "s", "g", "IDS", 20, *ids[:20]], [-1] * 15 + [1] * 5),
        (["XGROUP", "DESTROY", "s", "g"], 1),
    ]

    async def scenario():
        async with serving(3, "plain") as nodes:
            call = nodes.caller(name)
            await fill(call, 30)
            assert await call.run(way, [words for words, _ in steps]) == [reply for _, reply in steps]
            assert records.elements_under(await stream_of(nodes), records.group_prefix(b"g")) == []

    run(scenario())


@pytest.mark.parametrize("left", [0, 20])
def test_a_trim_by_clear_timestamp_keeps_the_groups(monkeypatch, left):
    for module in (entry_writes, range_removal):
        monkeypatch.setattr(module, "MANY", 4)
    monkeypatch.setattr(range_removal, "PART_ELEMENTS", 12)

    async def scenario():
        async with serving(3, "plain") as nodes:
            call = nodes.caller("n1")
            await fill(call, 40, 2)
            await nodes.pass_s(7)
            groups = state_of(await stream_of(nodes)).groups
            assert await call("XTRIM", "s", "MAXLEN", left) == 40 - left
            members = await stream_of(nodes)
            after = state_of(members)
            assert members.cleared_at
            assert (len(after.entries), after.entries_added, after.groups) == (left, 40, groups)

    run(scenario())


@pytest.mark.parametrize("way", ["rename", "conversion", "dump"])
def test_groups_survive_rename_conversion_and_dump(way):
    async def scenario():
        async with serving(5, "plain") as nodes:
            call = nodes.caller("n1")
            await fill(call, 5, 3)
            await call("XDEL", "s", 2)
            before = await call("XINFO", "STREAM", "s", "FULL")
            if way == "rename":
                assert await call.pipeline([["RENAME", *keys] for keys in ("sa", "ab", "bs")]) == [OK] * 3
            elif way == "conversion":
                await call("SADIK.BUCKET", "SET", '{"consistent": true}')
                await nodes.wait_until(lambda: nodes.node("n1").buckets.is_strong(b"0"))
                await nodes.pass_s(2)
            else:
                items = stream_items(state_of(await stream_of(nodes, nodes.preference(b"s")[0])), 0)
                await call("DEL", "s")
                assert await call("SADIK.XPLACE", "s", *(word for item in items for word in item)) == OK
            assert await call("XINFO", "STREAM", "s", "FULL") == before
            assert [entry_id for entry_id, _ in (await call(*READ, *NEW))[0][1]] == ["4-0", "5-0"]

    run(scenario())


@pytest.mark.parametrize("read", ["s", "new"])
@pytest.mark.parametrize("command", ["COPY", "RENAME"])
def test_reading_during_a_long_copy_loses_no_entry_of_the_group(monkeypatch, command, read):
    for module in ("keyspace.dumps", "datatypes.whole_collections"):
        monkeypatch.setattr(f"sadik.commands.handlers.{module}.PART_ELEMENTS", 4)
    monkeypatch.setattr("sadik.commands.handlers.datatypes.whole_collections.WHOLE_ELEMENTS", 4)

    async def scenario():
        async with serving(3, "plain") as nodes:
            call = nodes.caller("n1")
            await fill(call, 80)
            nodes.jitter(1)
            for instance in nodes.running.values():
                instance.node.store.proven = instance.clock.wall_ms() + 60_000 << 16
            copying = asyncio.create_task(nodes.caller("n2")(command, "s", "new"))
            while not copying.done():
                await call(*READ, "COUNT", 1, "STREAMS", read, ">")
            await call(*READ, "STREAMS", "new", ">")
            assert (await call("XPENDING", "new", "g"))[0] == 80

    run(scenario())


def test_a_dump_keeps_late_entries_and_entries_with_duplicate_ids():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await nodes.cut_off("n3")
            await nodes.caller("n3").pipeline(
                [["SADIK.QUORUM", "R", 1, "W", 1], ["XADD", "s", 2, "f", "late"]]
            )
            await fill(nodes.caller("n1"), 3, 3)
            await nodes.rest()
            found = state_of(await stream_of(nodes))
            assert [entry_id for entry_id, _ in found.entries] == [(1, 0), (2, 0), (2, 1), (3, 0)]
            assert (1, 0) <= found.groups[0].last_id < (2, 0)

    run(scenario())


def test_a_stream_and_its_pending_entries_grow_beyond_the_cache():
    async def scenario():
        async with Cluster(1, limits={"collections_bytes_max": 1 << 20}) as nodes:
            call = Caller(nodes, "n1")
            await fill(call, 0)
            replies = await call.pipeline(
                [["XADD", "s", number + 1, "f", "v" * 700] for number in range(1100)]
            )
            assert replies[-1] == "1100-0"
            first, *_, last = await call.pipeline([[*READ, "COUNT", 50, *NEW]] * 20)
            assert (len(first[0][1]), len(last[0][1])) == (50, 50)
            assert await call("XACK", "s", "g", *range(1, 101)) == 100
            assert len((await call(*READ, "COUNT", 50, *NEW))[0][1]) == 50

    run(scenario())


@pytest.mark.parametrize(
    ("name", "numbers"),
    [
        (records.GROUPS + b"g", [0] * 7),
        (records.GROUPS + b"g", [-1] * 6),
        (records.SERIES + b"short", [0] * 4),
        (records.group_prefix(b"g") + records.BY_OWNER + b"x", [0] * 3),
        (records.STATE + b"?", [0]),
    ],
)
def test_an_import_writes_no_state_that_commands_cannot_read(name, numbers):
    assert not records.is_state(name, records.encode_numbers(numbers))
