"""Concurrent clients and large requests, on three healthy nodes with default settings.

Messages between the nodes have random delays.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from tests.commands.nodes import BUCKETS, OK, Caller, Error, Nodes, check_done_or_refused, serving
from tests.node.cluster import run

NAMES = ("n1", "n2", "n3")
PUSHES = 16

pytestmark = pytest.mark.parametrize("bucket", BUCKETS)


def run_scenario(bucket: str, scenario: Callable[[Nodes], Awaitable[None]]) -> None:
    async def main() -> None:
        async with serving(3, bucket) as nodes:
            nodes.jitter(1)
            await scenario(nodes)

    run(main())


def words(form: str, key: str, number: int = 0) -> list[str]:
    return form.replace("#", str(number)).replace("$", key).split()


def errors_in(replies: list[Any]) -> list[Error]:
    return [reply for reply in replies if isinstance(reply, Error)]


async def stagger(rng: random.Random) -> None:
    """Wait up to two milliseconds, so that clients do not run in lockstep."""
    for _ in range(rng.randrange(5)):
        await asyncio.sleep(0.0005)


# By type: the command that adds the number #, the one that reads all, and the numbers in its reply.
DRAINS: dict[str, tuple[str, str, Callable[[Any], list[str]]]] = {
    "list": ("RPUSH $ #", "LRANGE $ 0 -1", list),
    "set": ("SADD $ #", "SMEMBERS $", list),
    "hash": ("HSET $ # v", "HKEYS $", list),
    "sorted set": ("ZADD $ 1 #", "ZRANGE $ 0 -1", list),
    "stream": ("XADD $ * f #", "XRANGE $ - +", lambda reply: [fields[1] for _, fields in reply]),
    "string": ("APPEND $ #,", "GET $", lambda reply: (reply or "").split(",")[:-1]),
}


async def drain_while_pushing(
    nodes: Nodes, key: str, add: str, read: str, way: str, pusher: str, taker: str
) -> list[Any]:
    """One client adds numbers while another repeatedly reads and deletes the key, last after all adds.

    Returns the replies to the reads.
    """
    rng, adding, taking = random.Random(key), nodes.caller(pusher), nodes.caller(taker)

    async def push() -> None:
        for number in range(PUSHES):
            assert not errors_in([await adding(*words(add, key, number))])
            await stagger(rng)

    pushing, reads, is_last = asyncio.ensure_future(push()), [], False
    while not is_last:
        is_last = pushing.done()
        replies = await taking.run(way, [words(read, key), ["DEL", key]], [key])
        assert not errors_in(replies)
        reads.append(replies[0])
        await stagger(rng)
    await pushing
    return reads


@pytest.mark.sampled
@pytest.mark.parametrize("way", ["multi", "eval"])
@pytest.mark.parametrize("kind", DRAINS)
def test_read_and_delete_during_pushes_takes_each_element_once(bucket: str, kind: str, way: str) -> None:
    add, read, numbers_in = DRAINS[kind]

    async def scenario(nodes: Nodes) -> None:
        for pusher, taker in [*zip(NAMES, NAMES[1:] + NAMES[:1], strict=True), ("n1", "n1")]:
            reads = await drain_while_pushing(nodes, f"{{t}}{pusher}{taker}", add, read, way, pusher, taker)
            taken = sorted(int(number) for reply in reads for number in numbers_in(reply))
            assert taken == list(range(PUSHES)), f"pushed at {pusher}, taken at {taker}"

    run_scenario(bucket, scenario)


@pytest.mark.parametrize("way", ["multi", "eval"])
def test_read_and_delete_of_a_counter_loses_no_increment(bucket: str, way: str) -> None:
    async def scenario(nodes: Nodes) -> None:
        for pusher in NAMES:
            reads = await drain_while_pushing(nodes, f"{{t}}{pusher}", "INCR $", "GET $", way, pusher, "n1")
            assert sum(int(reply or 0) for reply in reads) == PUSHES, f"incremented at {pusher}"

    run_scenario(bucket, scenario)


@pytest.mark.parametrize("way", ["multi", "eval"])
def test_no_client_sees_half_of_a_transaction(bucket: str, way: str) -> None:
    """Writers at all nodes add to a counter, a list and a hash together. Readers find them equal."""
    keys = ["{t}n", "{t}q", "{t}h"]
    writes = [["INCR", keys[0]], ["RPUSH", keys[1], "x"], ["HINCRBY", keys[2], "f", 1]]
    reads = [["GET", keys[0]], ["LLEN", keys[1]], ["HGET", keys[2], "f"]]

    async def scenario(nodes: Nodes) -> None:
        async def repeat(name: str, commands: list[Any]) -> None:
            caller, rng = nodes.caller(name), random.Random(f"{name}{commands}")
            for _ in range(12):
                replies = await caller.run(way, commands, keys)
                assert not errors_in(replies)
                assert len({int(reply or 0) for reply in replies}) == 1, (name, commands, replies)
                await stagger(rng)

        await asyncio.gather(*(repeat(name, commands) for name in NAMES for commands in (writes, reads)))
        assert await nodes.caller("n1").run(way, reads, keys) == ["36", 36, "36"]

    run_scenario(bucket, scenario)


@pytest.mark.parametrize(
    ("add", "claim"),
    [
        ("ZADD $ 1 #", "ZREM $ #"),
        ("SADD $ #", "SREM $ #"),
        ("HSET $ # v", "HDEL $ #"),
        ("RPUSH $ #", "LREM $ 1 #"),
        ("XADD $ 1-# f v", "XDEL $ 1-#"),
        ("SET $# v", "DEL $#"),
        ("SET $# v", "UNLINK $#"),
        ("HSET $# f v", "DEL $#"),
        ("ZADD $ # #", "ZREMRANGEBYSCORE $ # #"),
        ("SADD $ #", "SMOVE $ $taken #"),
    ],
)
def test_only_one_of_three_concurrent_removals_reports_success(bucket: str, add: str, claim: str) -> None:
    async def scenario(nodes: Nodes) -> None:
        callers = [nodes.caller(name) for name in NAMES]
        assert not errors_in(await callers[0].pipeline([words(add, "{t}", job) for job in range(12)]))
        for job in range(12):
            replies = await asyncio.gather(*(caller(*words(claim, "{t}", job)) for caller in callers))
            assert Counter(replies) == {1: 1, 0: 2}, f"job {job}"

    run_scenario(bucket, scenario)


@pytest.mark.parametrize("rounds", [2, pytest.param(20, marks=pytest.mark.deep)])
def test_pipelined_hgetalls_from_many_connections_are_all_answered(bucket: str, rounds: int) -> None:
    """Each of 50 connections keeps 16 or more HGETALLs in flight, on 2,000 small hashes."""

    async def scenario(nodes: Nodes) -> None:
        hashes = [["HSET", f"h:{number}", "a", number, "b", number] for number in range(2000)]
        assert await nodes.caller("n2").pipeline(hashes) == [2] * 2000

        async def read(seed: int) -> None:
            caller, rng = nodes.caller("n1"), random.Random(seed)
            for depth in (64, 16) * (rounds // 2):
                numbers = [str(rng.randrange(2000)) for _ in range(depth)]
                replies = await caller.pipeline([["HGETALL", f"h:{number}"] for number in numbers])
                assert not errors_in(replies)
                assert [sorted(reply) for reply in replies] == [
                    [number, number, "a", "b"] for number in numbers
                ]

        await asyncio.gather(*map(read, range(50)))

    run_scenario(bucket, scenario)


@pytest.mark.parametrize(
    ("then", "reply", "left"),
    [
        ("LSET $ 0 new", OK, ["new"]),
        ("LRANGE $ 0 -1", ["y"], ["y"]),
        ("LLEN $", 1, ["y"]),
        ("LREM $ 0 x", 0, ["y"]),
        ("LINSERT $ AFTER x new", -1, ["y"]),
        ("LTRIM $ 0 0", OK, ["y"]),
    ],
)
def test_no_command_sees_an_element_that_blpop_has_delivered(
    bucket: str, then: str, reply: Any, left: list[str]
) -> None:
    async def scenario(nodes: Nodes) -> None:
        callers = [nodes.caller(name) for name in NAMES]
        for number in range(18):
            key, popper, other = f"{{t}}{number}", callers[number % 3], callers[number // 3 % 3]
            assert await popper("RPUSH", key, "x", "y") == 2
            assert await popper("BLPOP", key, 5) == [key, "x"]
            assert await other(*words(then, key)) == reply, key
            assert await other("LRANGE", key, 0, -1) == left, key

    run_scenario(bucket, scenario)


async def blocked_client(nodes: Nodes, name: str, *command: str | int) -> Caller:
    """Return a new client that is blocked in ``command``."""
    caller = nodes.caller(name)
    await caller.send(command)
    await nodes.pass_s(0.05)
    assert not caller.arrived()
    return caller


@pytest.mark.parametrize("way", ["multi", "eval"])
@pytest.mark.parametrize("order", [1, -1], ids=["high first", "low first"])
def test_a_waiting_client_is_served_from_its_first_key(bucket: str, way: str, order: int) -> None:
    async def scenario(nodes: Nodes) -> None:
        for number in range(18):
            high, low = f"{{{number // 9}}}high{number}", f"{{{number // 9}}}low{number}"
            waiter = await blocked_client(nodes, NAMES[number % 3], "BLPOP", high, low, 0)
            pusher = nodes.caller(NAMES[number // 3 % 3])
            pushes = [["RPUSH", high, "a"], ["RPUSH", low, "b"]][::order]
            assert await pusher.run(way, pushes, [high, low]) == [1, 1]
            assert await waiter.take(within_s=1) == [[high, "a"]]
            assert await pusher("LPOP", low) == "b"

    run_scenario(bucket, scenario)


@pytest.mark.parametrize("kind", ["lists", "sorted sets"])
@pytest.mark.parametrize("highs", [1, 2, 4])
def test_blocked_workers_at_all_nodes_get_jobs_in_redis_order(bucket: str, kind: str, highs: int) -> None:
    async def scenario(nodes: Nodes) -> None:
        for number in range(3):
            high, low = f"{{t}}high{number}", f"{{t}}low{number}"
            jobs = [(high, f"h{index}") for index in range(highs)] + [
                (low, f"l{index}") for index in range(5 - highs)
            ]
            pop = (
                ("BLMPOP", 0, 2, high, low, "LEFT") if kind == "lists" else ("BZMPOP", 0, 2, high, low, "MIN")
            )
            workers = [await blocked_client(nodes, NAMES[(number + index) % 3], *pop) for index in range(5)]
            pushes = [["RPUSH", *job] if kind == "lists" else ["ZADD", job[0], 1, job[1]] for job in jobs]
            assert not errors_in(await nodes.caller("n1").run("multi", pushes[highs:] + pushes[:highs]))
            assert [(await worker.take(within_s=0.2))[0] for worker in workers] == [
                [key, [job if kind == "lists" else [job, "1"]]] for key, job in jobs
            ]

    run_scenario(bucket, scenario)


def test_a_worker_yields_its_first_key_to_a_longer_blocked_worker(bucket: str) -> None:
    async def scenario(nodes: Nodes) -> None:
        for number in range(9):
            high, low = f"{{t}}high{number}", f"{{t}}low{number}"
            older = await blocked_client(nodes, NAMES[number % 3], "BLPOP", high, 0)
            younger = await blocked_client(nodes, NAMES[number // 3], "BLPOP", high, low, 0)
            await nodes.caller("n1").run("multi", [["RPUSH", low, "l"], ["RPUSH", high, "h"]])
            assert await older.take(within_s=0.2) == [[high, "h"]]
            assert await younger.take(within_s=0.2) == [[low, "l"]]

    run_scenario(bucket, scenario)


def test_a_worker_that_blocks_during_a_transaction_pops_from_its_first_key(bucket: str) -> None:
    async def scenario(nodes: Nodes) -> None:
        for number in range(24):
            high, low, worker = f"{{t}}high{number}", f"{{t}}low{number}", nodes.caller(NAMES[number % 3])
            await worker.send(["BLPOP", high, low, 0])
            await asyncio.sleep(number // 3 / 10_000)
            pushes = [["RPUSH", low, "l"], ["RPUSH", high, "h"]]
            await nodes.caller(NAMES[(number + 1) % 3]).run("multi", pushes)
            assert await worker.take(within_s=0.2) == [[high, "h"]]

    run_scenario(bucket, scenario)


@pytest.mark.parametrize("way", ["alone", "pipeline"])
def test_a_blocked_client_is_served_before_a_later_pop(bucket: str, way: str) -> None:
    """The pop is sent as soon as the push is answered, or right behind it."""

    async def scenario(nodes: Nodes) -> None:
        for number in range(18):
            key = f"{{t}}{number}"
            waiter = await blocked_client(nodes, NAMES[number % 3], "BLPOP", key, 0)
            other = nodes.caller(NAMES[number // 3 % 3])
            assert await other.run(way, [["RPUSH", key, "a"], ["LPOP", key]]) == [1, None], key
            assert await waiter.take(within_s=1) == [[key, "a"]]

    run_scenario(bucket, scenario)


@pytest.mark.parametrize("way", ["multi", "eval"])
def test_a_client_that_blocks_during_a_push_gets_the_job_at_once(bucket: str, way: str) -> None:
    """The list has been deleted, so the push recreates it."""

    async def scenario(nodes: Nodes) -> None:
        rng = random.Random(1)
        for number in range(27):
            waiter, pusher = nodes.caller(NAMES[number % 3]), nodes.caller(NAMES[number // 3 % 3])
            assert await pusher.pipeline([["RPUSH", "q", "old"], ["DEL", "q"]]) == [1, 1]
            pushing = asyncio.ensure_future(pusher.run(way, [["RPUSH", "q", "job"]], ["q"]))
            await stagger(rng)
            await waiter.send(["BLPOP", "q", 3])
            assert await pushing == [1]
            assert await waiter.take(within_s=0.5) == [["q", "job"]], number
            assert await waiter("LLEN", "q") == 0

    run_scenario(bucket, scenario)


def test_workers_at_all_nodes_get_each_job_once(bucket: str) -> None:
    async def scenario(nodes: Nodes) -> None:
        async def work(name: str) -> list[int]:
            caller, jobs = nodes.caller(name), []
            while (reply := await caller("BRPOP", "q", 1)) is not None:
                jobs.append(int(reply[1]))
            return jobs

        workers = asyncio.gather(*map(work, NAMES * 2))
        for first in range(0, 120, 4):
            pushes = [["LPUSH", "q", job] for job in range(first, first + 4)]
            assert not errors_in(await nodes.caller(NAMES[first % 3]).pipeline(pushes))
        assert sorted(job for jobs in await workers for job in jobs) == list(range(120))

    run_scenario(bucket, scenario)


PROMOTE = """
local due = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', '+inf')
for _, job in ipairs(due) do
  redis.call('ZREM', KEYS[1], job)
  redis.call('RPUSH', KEYS[2], job)
end
return #due
"""
MIGRATE = """
local due = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', '+inf')
redis.call('ZREMRANGEBYRANK', KEYS[1], 0, #due - 1)
for at = 1, #due, 100 do
  redis.call('RPUSH', KEYS[2], unpack(due, at, math.min(at + 99, #due)))
end
return #due
"""


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("script", "count"),
    [
        pytest.param(PROMOTE, 1000, id="1000 one by one"),
        pytest.param(MIGRATE, 8000, id="8000 in hundreds"),
        pytest.param(PROMOTE, 8000, id="8000 one by one", marks=pytest.mark.deep),
    ],
)
def test_a_script_moves_a_backlog_of_due_jobs(bucket: str, script: str, count: int) -> None:
    """A script's limit counts real CPU time, even under virtual time."""

    async def scenario(nodes: Nodes) -> None:
        caller, jobs = nodes.caller("n1"), [str(job) for job in range(count)]
        for at in range(0, count, 500):
            assert await caller("ZADD", "{t}due", *(job for job in jobs[at : at + 500] for _ in "sm")) == 500
        assert await caller("EVAL", script, 2, "{t}due", "{t}ready") == count
        other = nodes.caller("n2")
        assert await other("EXISTS", "{t}due") == 0
        assert await other("LRANGE", "{t}ready", 0, -1) == jobs

    run_scenario(bucket, scenario)


@pytest.mark.deep
def test_error_of_an_endless_script_names_the_time_limit_option(bucket: str) -> None:
    async def scenario(nodes: Nodes) -> None:
        caller = nodes.caller("n1")
        reply = await caller("EVAL", "redis.call('SET', KEYS[1], 1) while true do end", 1, "k")
        assert isinstance(reply, Error)
        assert "script-max-ms" in reply.text.replace("_", "-")
        assert await caller("EXISTS", "k") == 0

    run_scenario(bucket, scenario)


@pytest.mark.parametrize("count", [6000, pytest.param(60_000, marks=pytest.mark.deep)])
def test_a_huge_transaction_is_applied_or_refused(bucket: str, count: int) -> None:
    async def scenario(nodes: Nodes) -> None:
        replies = await nodes.caller("n1").pipeline([["MULTI"], *[["INCR", "n"]] * count, ["EXEC"]])
        check_done_or_refused(replies, await nodes.caller("n2")("GET", "n"), count)

    run_scenario(bucket, scenario)
