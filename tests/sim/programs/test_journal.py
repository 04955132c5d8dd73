"""The run file of a program has its real quorums, and gives no verdict that its clients cannot support."""

from __future__ import annotations

import asyncio

import pytest

from sadik.errors import InvalidRequest
from sadik.sim.programs import as_client, simulate
from sadik.study.histories.accesses import of_run
from sadik.study.histories.reads import GUARANTEES
from sadik.study.histories.verdicts import judge
from tests.sim.programs.clusters import Nodes


def history_of(work, **properties):
    async def story(world):
        world.start("bystander", asyncio.Event().wait, site="ams")
        async with Nodes() as nodes:
            a, _, c = await nodes.form("abc", ["ams", "nyc", "sin"])
            await a.set_properties(**properties)
            await work(a, c)
        return world.history

    return simulate(story)


async def write_and_read(a, c, **options):
    await a.put(b"cart", b"milk", **options)
    await c.get(b"cart")


@pytest.mark.parametrize(
    ("properties", "options", "sizes", "quorums"),
    [
        ({}, {}, (3, 2, 2), [2, 2]),
        ({"r": 1, "w": 1}, {}, (3, 1, 1), [1, 1]),
        ({"n": 2}, {"w": 1}, (2, 2, 2), [1, 2]),
        ({"r": "local"}, {}, (3, 0, 2), [2, 0]),
        ({}, {"w": "each"}, (3, 2, 0), [0, 2]),
        ({"r": 1}, {"bucket": b"other"}, (3, 0, 2), [2, 1]),
    ],
)
def test_a_run_has_the_quorums_of_its_requests(properties, options, sizes, quorums):
    history = history_of(lambda a, c: write_and_read(a, c, **options), **properties)
    setup, (write, read) = history.setup, history.operations
    assert ((setup.n, setup.r, setup.w), [write.w, read.r]) == (sizes, quorums)
    assert (setup.nodes, setup.programs) == (("a", "b", "c"), {"bystander": "ams"})


def test_a_write_has_the_ttl_of_its_bucket():
    assert history_of(write_and_read, ttl_ms=5000).operations[0].ttl_ms == 5000


def in_task(call):
    return asyncio.create_task(call)


def verdicts_of(work, **properties):
    verdicts = judge(of_run(history_of(work, **properties)))
    return {verdict.model: verdict.word for verdict in verdicts if verdict.model in GUARANTEES}


async def miss_own_writes(a, c, run=in_task):
    context = None
    for number in range(5):
        await asyncio.sleep(2)
        context = await run(a.put(b"cart", b"%d" % number, context))
        await run(c.get(b"cart"))


def test_session_guarantees_of_unnamed_tasks_are_not_judged():
    assert set(verdicts_of(miss_own_writes, r=1, w=1).values()) == {"not judged"}


def test_a_single_task_can_break_a_session_guarantee():
    verdicts = verdicts_of(lambda a, c: miss_own_writes(a, c, lambda call: call), r=1, w=1)
    assert verdicts["read your writes"] == "broken"


def test_a_named_client_includes_its_tasks():
    async def alice(a, c):
        with as_client("alice"):
            await miss_own_writes(a, c)

    verdicts = verdicts_of(alice, r=1, w=1)
    assert (verdicts["read your writes"], verdicts["monotonic reads"]) == ("broken", "kept")
    with pytest.raises(InvalidRequest, match="a client's name"), as_client("c1"):
        pass


def test_a_linearizable_key_keeps_all_guarantees_whoever_the_clients_are():
    assert set(verdicts_of(miss_own_writes).values()) == {"kept"}
