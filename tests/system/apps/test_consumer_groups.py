"""Programs that read streams with consumer groups, on three nodes of which one is killed."""

from __future__ import annotations

import asyncio

import pytest
import redis

from tests.system.apps.conftest import HOST, needs_package
from tests.system.apps.programs import TIMEOUT_S
from tests.system.cluster_harness import Cluster

pytestmark = [pytest.mark.deep, pytest.mark.filterwarnings("ignore")]

STREAM, GROUP, JOBS = "jobs", "workers", 100


@pytest.fixture
def nodes(tmp_path):
    """The coordinator of the stream, and the addresses of the two other nodes."""
    with Cluster.form(tmp_path, 3) as cluster:
        first = cluster.named(cluster[0].explain([STREAM.encode()])[0]["replicas"][0]["node"])
        yield first, [f"redis://{HOST}:{node.resp_port}" for node in cluster.nodes if node is not first]


async def until(condition) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():  # noqa: ASYNC110  The condition asks a node.
            await asyncio.sleep(0.02)


async def check_jobs(nodes, send, done: list[int]) -> None:
    """Check that all jobs are done and acknowledged, and that none is lost when the coordinator is killed."""
    coordinator, urls = nodes
    for number in range(JOBS):
        await send(number)
    with redis.Redis.from_url(urls[0]) as client:
        await until(lambda: len(set(done)) >= JOBS and not client.xpending(STREAM, GROUP)["pending"])
        assert set(done) == set(range(JOBS))
        for number in range(JOBS, 2 * JOBS):
            if number == JOBS + JOBS // 2:
                coordinator.kill()
            await send_until_accepted(send, number)
        async with asyncio.timeout(TIMEOUT_S):
            while len(set(done)) < 2 * JOBS:
                # taskiq claims idle entries only after it has got a new one.
                await send_until_accepted(send, 0)
                await asyncio.sleep(0.5)


async def send_until_accepted(send, number: int) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while True:
            try:
                return await send(number)
            except Exception as error:
                if "UNAVAILABLE" not in f"{error} {error.__cause__}":
                    raise


@needs_package("faststream")
def test_faststream(nodes):
    from faststream.redis import RedisBroker, StreamSub

    done: list[int] = []

    async def work(number: int) -> None:
        done.append(number)

    async def scenario() -> None:
        brokers = [RedisBroker(url, logger=None) for url in nodes[1]]
        for number, broker in enumerate(brokers):
            broker.subscriber(stream=StreamSub(STREAM, group=GROUP, consumer=f"worker{number}"))(work)
        # This consumer claims the entries whose replies were lost with the killed node.
        brokers[0].subscriber(stream=StreamSub(STREAM, group=GROUP, consumer="heir", min_idle_time=2000))(
            work
        )
        async with brokers[0], brokers[1]:
            for broker in brokers:
                await broker.start()
            await check_jobs(nodes, lambda number: brokers[0].publish(number, stream=STREAM), done)

    asyncio.run(scenario())


@needs_package("taskiq_redis")
def test_taskiq(nodes):
    from taskiq.api import run_receiver_task
    from taskiq_redis import RedisStreamBroker

    done: list[int] = []

    async def work(number: int) -> None:
        done.append(number)

    async def scenario() -> None:
        options = {"queue_name": STREAM, "consumer_group_name": GROUP, "idle_timeout": 2000}
        brokers = [RedisStreamBroker(url, **options) for url in nodes[1]]
        tasks = [broker.register_task(work, "work") for broker in brokers]
        for broker in brokers:
            await broker.startup()
        workers = [asyncio.create_task(run_receiver_task(broker)) for broker in brokers]
        try:
            await check_jobs(nodes, tasks[0].kiq, done)
        finally:
            for worker in workers:
                worker.cancel()
            await asyncio.wait(workers, timeout=TIMEOUT_S)
            for broker in brokers:
                await broker.shutdown()

    asyncio.run(scenario())
