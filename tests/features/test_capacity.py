"""A move or a conversion that would not fit is refused before it begins."""

from __future__ import annotations

import pytest

from sadik.errors import InvalidRequest
from sadik.features.capacity import INDEX_BYTES, shortages
from sadik.node.room import Amount, Room, Usage
from tests.commands.nodes import serving
from tests.features.keyspace.stories import set_properties
from tests.node.cluster import run

KEYS, LIMIT = 400, 64 << 20


def leave_room(node, what, records):
    if what == "memory":
        node.store.memory.note(LIMIT - records * INDEX_BYTES, LIMIT)
    else:
        held = node.meter.usage(node.buckets.get(b"0")).held
        node.meter.disk_free_bytes = lambda: records * held.size // held.records


async def write(nodes):
    await nodes.caller("n1").pipeline([["SET", f"k{number}", "v"] for number in range(KEYS)])
    await nodes.wait_until(nodes.equal)


@pytest.mark.parametrize("what", ["memory", "disk"])
def test_the_plan_names_a_node_without_room_and_only_force_commits_it(what):
    async def story():
        async with serving(4, "plain") as nodes:
            await write(nodes)
            administration = nodes.node("n1").administration
            # Each node gets the last quarter of the keys.
            leave_room(nodes.node("n2"), what, KEYS // 5)
            leave_room(nodes.node("n3"), what, KEYS // 2)
            plan = await administration.stage({"action": "leave", "node": "n4"})
            assert [one[:18] for one in plan["warnings"]] == ["node n2 would need"]
            with pytest.raises(InvalidRequest, match=f"node n2 would need .* {what}"):
                await administration.commit(plan["version"], force=False)
            assert (await administration.commit(plan["version"], force=True))["version"] == plan["version"]

    run(story())


@pytest.mark.parametrize("what", ["memory", "disk"])
def test_a_conversion_without_room_leaves_the_bucket_as_it_was(what):
    async def story():
        async with serving(2, "plain") as nodes:
            await write(nodes)
            caller = nodes.caller("n2")
            leave_room(nodes.node("n1"), what, 3 * KEYS // 4)
            text = (await set_properties(caller, together=True)).text
            assert ("node n1 would need" in text, what in text, text.endswith("nothing was done")) == (
                True,
            ) * 3
            assert await caller("DEL", *(f"k{number}" for number in range(KEYS // 2))) == KEYS // 2
            leave_room(nodes.node("n1"), what, 2 * KEYS)
            assert (await set_properties(caller, together=True))["together"]
            assert await caller("DBSIZE") == KEYS // 2

    run(story())


def test_a_full_node_that_gets_nothing_blocks_no_move_and_processes_share_their_room():
    full = Usage(Room("log", 2 * LIMIT, LIMIT, 0), Amount(100, 1000))
    new = Usage(Room("log", 0, LIMIT, 500), Amount(0, 0))
    usages = {"a": full, "b": new, "b~2": new}
    assert shortages(usages, {"a": 10}, {"a": 0, "b": 4}) == []
    assert len(shortages(usages, {"a": 10}, {"b": 4, "b~2": 4})) == 1
