"""Job queues, unmodified. In a cluster the queue's coordinator is killed after half of the jobs."""

from __future__ import annotations

import asyncio
import queue
import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import NamedTuple

import pytest
import redis

from sadik.kernels import digest
from tests.system.apps.conftest import HOST, large_cluster, needs_package, one_node, real_redis
from tests.system.apps.programs import PROGRAMS, TIMEOUT_S, fetch_package, running
from tests.system.cluster_harness import Cluster, wait_until
from tests.system.conftest import needs
from tests.system.processes import kill_whole

pytestmark = pytest.mark.filterwarnings("ignore")

HALF = 10


class Server(NamedTuple):
    port: int
    half_way: Callable[[], None]

    @property
    def url(self):
        return f"redis://{HOST}:{self.port}/0"

    def both_halves(self, send, receive):
        """Send numbered jobs before and after ``half_way``, and check that each number is received."""
        for numbers in (range(HALF), range(HALF, 2 * HALF)):
            if numbers.start:
                self.half_way()
            for number in numbers:
                send(number)
            missing = set(numbers)
            while missing:
                missing.discard(receive())


@pytest.fixture(
    params=[
        "node",
        pytest.param("cluster", marks=pytest.mark.deep),
        *(pytest.param(name, marks=pytest.mark.torture) for name in ("together", "redis")),
    ]
)
def serve(request, tmp_path):
    """A function that starts a server for the queue with the given key."""
    with ExitStack() as stack:

        def start(key):
            if request.param in ("node", "redis"):
                start_server = one_node if request.param == "node" else real_redis
                return Server(stack.enter_context(start_server(tmp_path)), lambda: None)
            is_large = request.param == "together"
            cluster = stack.enter_context(large_cluster(tmp_path) if is_large else Cluster.form(tmp_path, 3))
            first = cluster[0].explain([key.encode()])[0]["replicas"][0]["node"].partition("~")[0]
            leader = cluster[int.from_bytes(digest.digest(b"0")[:8], "big") % 3].name
            entry_node = next(node for node in cluster.nodes if node.name not in (first, leader))

            def kill():
                has_leader = entry_node.document("GET", "/v1/buckets/0").get("updates") == "one"
                victim = cluster.named(leader if has_leader else first)
                kill_whole(victim) if is_large else victim.kill()
                wait_until(
                    lambda: all(
                        sees_as_down(node, victim.name) for node in cluster.nodes if node is not victim
                    ),
                    30,
                    "the others have seen it",
                )

            return Server(entry_node.resp_port, kill)

        yield start


def sees_as_down(node, dead):
    members = node.document("GET", "/v1/members")["members"]
    return next(member["state"] for member in members if member["node"] == dead) != "alive"


DONE = queue.Queue()


def work(number):
    DONE.put(number)
    return 2 * number


def done():
    return DONE.get(timeout=TIMEOUT_S)


@pytest.fixture(autouse=True)
def clear_done_jobs():
    DONE.queue.clear()


@needs_package("celery")
def test_celery(serve):
    from celery import Celery
    from celery.contrib.testing.worker import start_worker

    server = serve("celery")
    app = Celery("shop", broker=server.url, backend=server.url)
    app.conf.broker_channel_error_retry = True
    task, results = app.task(name="work")(work), []

    def receive():
        # The node must not die while the worker stores a result, because Celery would drop it.
        number = done()
        return results[number].get(timeout=TIMEOUT_S) // 2

    with start_worker(app, pool="threads", concurrency=2, perform_ping_check=False, loglevel="ERROR"):
        server.both_halves(lambda number: results.append(task.delay(number)), receive)
        assert results[-1].get(timeout=TIMEOUT_S) == 2 * (2 * HALF - 1)


@pytest.mark.torture
@pytest.mark.timeout(1800)
@needs_package("celery")
@pytest.mark.parametrize("serve", ["cluster"], indirect=True)
def test_celery_runs_ten_thousand_tasks_while_a_node_is_killed(serve):
    from celery import Celery
    from celery.contrib.testing.worker import start_worker
    from kombu.exceptions import OperationalError

    server, count = serve("celery"), 10_000
    app = Celery("shop", broker=server.url, backend=server.url)
    # Otherwise the worker exits on the first command error.
    app.conf.broker_channel_error_retry = True
    task, killer = app.task(name="work")(work), threading.Thread(target=server.half_way)
    start_s, names, refused, numbers = time.monotonic(), [], 0, []
    with start_worker(app, pool="solo", perform_ping_check=False, loglevel="ERROR"):
        while len(names) < count:
            if len(names) == count // 2 and killer.ident is None:
                killer.start()
            try:
                names.append(task.delay(len(names)).id)
            except (redis.ResponseError, OperationalError):
                refused += 1
        killer.join()
        with suppress(queue.Empty):
            missing = set(range(count))
            while missing:
                numbers.append(done())
                missing.discard(numbers[-1])
        took_s = time.monotonic() - start_s
    with redis.Redis(HOST, server.port) as client:
        stored = client.exists(*map(app.backend.get_key_for_task, names))
    twice = len(numbers) - len(set(numbers))
    print(
        f"\n{took_s:.0f} s: {len(missing)} lost, {twice} done twice, {refused} sent again, {stored} results"
    )
    # Celery drops the task that it is fetching or finishing if a command gets an error.
    assert len(missing) <= 1
    assert stored >= count - 1


@needs_package("rq")
def test_rq(serve, request):
    from rq import Queue, SimpleWorker

    # An RQ worker does not restore the signal handlers, and later tests run in this process.
    for number in (signal.SIGINT, signal.SIGTERM):
        request.addfinalizer(partial(signal.signal, number, signal.getsignal(number)))
    server = serve("rq:queue:default")
    with redis.Redis(HOST, server.port) as client:
        jobs, sent = Queue(connection=client), []

        def receive():
            if DONE.empty():
                SimpleWorker([jobs], connection=client).work(
                    max_jobs=HALF, max_idle_time=5, logging_level="ERROR"
                )
            return DONE.get_nowait()

        server.both_halves(lambda number: sent.append(jobs.enqueue(work, number)), receive)
        assert [job.return_value(refresh=True) for job in sent] == [2 * number for number in range(2 * HALF)]
        follower = jobs.enqueue(work, 99, depends_on=jobs.enqueue(work, 98))
        SimpleWorker([jobs], connection=client).work(burst=True, logging_level="ERROR")
        assert (follower.return_value(refresh=True), len(jobs)) == (198, 0)


@needs_package("huey")
def test_huey(serve):
    from huey import RedisHuey

    server = serve("huey.redis.shop")
    huey = RedisHuey("shop", url=server.url)
    task, results = huey.task()(work), []

    def receive():
        huey.execute(huey.dequeue())
        return done()

    server.both_halves(lambda number: results.append(task(number)), receive)
    assert [result.get() for result in results] == [2 * number for number in range(2 * HALF)]
    assert huey.dequeue() is None


@needs_package("dramatiq")
def test_dramatiq(serve):
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    server = serve("dramatiq")
    broker = RedisBroker(url=server.url)
    actor = dramatiq.actor(lambda number: DONE.put(number), actor_name="work", broker=broker)
    worker = dramatiq.Worker(broker, worker_threads=2, worker_timeout=100)
    worker.start()
    try:
        server.both_halves(actor.send, done)
    finally:
        worker.stop()


@needs_package("channels_redis")
def test_channels(serve, configured_django):
    from channels_redis.core import RedisChannelLayer

    server, loop = serve("asgiroom"), asyncio.new_event_loop()
    layer, wait = RedisChannelLayer(hosts=[server.url]), loop.run_until_complete
    try:
        wait(layer.group_add("guests", "room"))
        server.both_halves(
            lambda number: wait(
                (layer.send if number % 2 else layer.group_send)(
                    "room" if number % 2 else "guests", {"type": "chat", "number": number}
                )
            ),
            lambda: wait(asyncio.wait_for(layer.receive("room"), TIMEOUT_S))["number"],
        )
        wait(layer.flush())
    finally:
        loop.close()


@needs_package("limits")
def test_limits_moving_window(serve):
    from limits import RateLimitItemPerHour, storage, strategies

    item = RateLimitItemPerHour(2 * HALF)
    server = serve(f"LIMITS:{item.key_for('ann')}")
    limiter = strategies.MovingWindowRateLimiter(storage.storage_from_string(server.url))
    passed = [limiter.hit(item, "ann") for _ in range(HALF)]
    server.half_way()
    passed += [limiter.hit(item, "ann") for _ in range(HALF + 2)]
    assert passed == [True] * (2 * HALF) + [False] * 2
    assert limiter.get_window_stats(item, "ann").remaining == 0


# Queues that run as separate programs.

on_cluster_and_redis = pytest.mark.parametrize(
    "serve",
    ["cluster", *(pytest.param(name, marks=pytest.mark.torture) for name in ("together", "redis"))],
    indirect=True,
)


@pytest.fixture(scope="module")
def arq(tmp_path_factory):
    """Install arq in its own directory, because it needs an older redis-py than the other applications."""
    return fetch_package("arq==0.28.0", tmp_path_factory.mktemp("arq"))


@on_cluster_and_redis
def test_arq(serve, arq):
    server = serve("arq:queue")
    with running(sys.executable, PROGRAMS / "arq_jobs.py", server.port, PYTHONPATH=arq) as program:
        server.both_halves(program.send, program.receive)
        assert program.last_line() == {"queued": 0}


@on_cluster_and_redis
@needs("npm")
def test_bullmq(serve, bullmq):
    server = serve("bull:shop:wait")
    with running("node", bullmq / "bullmq_jobs.js", server.port) as program:
        server.both_halves(program.send, program.receive)
        assert program.last_line() == {"completed": 2 * HALF, "failed": 0, "waiting": 0, "active": 0}


@on_cluster_and_redis
@needs("sidekiq")
def test_sidekiq(serve):
    server, jobs = serve("queue:default"), PROGRAMS / "sidekiq_jobs.rb"
    with (
        running("sidekiq", "-c", 2, "-r", jobs, REDIS_URL=server.url) as worker,
        running("ruby", jobs, REDIS_URL=server.url) as client,
    ):
        server.both_halves(client.send, worker.receive)
        assert client.last_line() == {"enqueued": 0, "scheduled": 0, "retries": 0, "workers": 1}
