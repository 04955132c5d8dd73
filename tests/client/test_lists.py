"""Lists and queues, with both clients, against a whole node."""

from __future__ import annotations

import asyncio
from itertools import islice

import pytest

from sadik.client import Client, SyncClient
from sadik.errors import InvalidRequest
from tests.api.resp_node import node_in_thread


@pytest.fixture(scope="module")
def address():
    with node_in_thread() as found:
        yield found


def test_a_list_is_changed_at_both_ends_and_read_in_slices(address):
    with SyncClient([address]) as client:
        letters = client.list("letters")
        assert (letters.pop_left(), letters.push_right("c", "d", "c"), letters.push_left("b", "a")) == (
            [],
            3,
            5,
        )
        assert (letters.range(1, -1), letters.range(0, 0), len(letters)) == ([b"b", b"c", b"d"], [], 5)
        assert ("a" in letters, "x" in letters, letters.remove("c")) == (True, False, 2)
        assert (letters.pop_right(2), letters.range()) == ([b"d", b"b"], [b"a"])
        letters.trim(0, 0)
        assert not letters.exists()
        with pytest.raises(InvalidRequest):
            letters.pop_left(0)


def test_a_queue_gives_its_jobs_in_order_to_a_plain_loop(address):
    with SyncClient([address]) as client:
        jobs = client.queue("plain")
        assert jobs.put("a", "b", "c") == 3
        assert list(islice(jobs, 2)) == [b"a", b"b"]


def test_blocked_worker_does_not_delay_other_calls_of_its_client(address):
    async def scenario():
        async with Client([address]) as client:
            jobs, seen = client.queue("jobs"), asyncio.Queue()

            async def work():
                async for job in jobs:
                    seen.put_nowait(job)

            worker = asyncio.create_task(work())
            for number in range(5):
                await jobs.put(b"%d" % number)
                assert await seen.get() == b"%d" % number
            worker.cancel()
            await asyncio.wait([worker])

    asyncio.run(scenario())
