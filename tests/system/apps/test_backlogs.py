"""Job queues with a backlog, on servers with default settings.

A queue moves all due jobs in one script. If a limit aborts this script, it aborts every later call too, and
the queue is stuck permanently.
"""

from __future__ import annotations

import json
import queue
import sys
from concurrent.futures import ThreadPoolExecutor
from importlib import metadata

import pytest
import redis

from tests.system.apps.conftest import HOST, needs_package
from tests.system.apps.programs import PROGRAMS, TIMEOUT_S, fetch_package, output_of
from tests.system.conftest import needs

pytestmark = [pytest.mark.deep, pytest.mark.timeout(600), pytest.mark.filterwarnings("ignore")]

JOBS = 1000


@pytest.fixture
def client(port):
    with redis.Redis(HOST, port, decode_responses=True, socket_timeout=TIMEOUT_S) as client:
        yield client


# BullMQ.


@pytest.fixture
def bullmq_scenario(bullmq, port):
    return lambda name: output_of("node", bullmq / "bullmq_backlog.js", port, name, JOBS)


@needs("npm")
def test_bullmq_keeps_all_jobs_of_two_producers(bullmq_scenario):
    assert bullmq_scenario("producers") == {"different": 2 * JOBS, "left": {"waiting": JOBS, "delayed": JOBS}}


@needs("npm")
def test_bullmq_runs_delayed_jobs_that_are_all_due(bullmq_scenario):
    expected = {"due": JOBS, "runs": JOBS, "different": JOBS, "left": {"completed": JOBS}}
    assert bullmq_scenario("delayed") == expected


@needs("npm")
def test_bullmq_cleans_completed_and_waiting_jobs(bullmq_scenario, client):
    assert bullmq_scenario("clean") == {"cleaned": [JOBS, JOBS], "left": {}}
    assert client.keys("bull:shop:[0-9]*") == []


@needs("npm")
def test_bullmq_obliterates_completed_waiting_and_delayed_jobs(bullmq_scenario, client):
    assert bullmq_scenario("obliterate") == {"left": {}}
    assert client.keys("*") == []


# Dramatiq.


@needs_package("dramatiq")
@pytest.mark.parametrize("delay_ms", [None, 1], ids=["waiting", "delayed"])
def test_dramatiq_drains_its_backlog(url, client, delay_ms):
    """A worker fetches a few waiting messages at a time, but all delayed ones at once."""
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    broker, done = RedisBroker(url=url, namespace="{dramatiq}"), queue.Queue()
    actor = dramatiq.actor(lambda number: done.put(number), actor_name="work", broker=broker)
    for number in range(JOBS):
        actor.send_with_options(args=(number,), delay=delay_ms)
    worker = dramatiq.Worker(broker, worker_timeout=100)
    worker.start()
    try:
        numbers = [done.get(timeout=TIMEOUT_S) for _ in range(JOBS)]
        broker.join(actor.queue_name, timeout=1000 * TIMEOUT_S)
    finally:
        worker.stop()
    assert sorted(numbers) == list(range(JOBS))
    assert done.empty()
    assert client.keys("*.msgs") == []


# A queue that sends the commands of Laravel's, with scripts of our own.

READY = "queues:{default}"
DELAYED, RESERVED, SIGNALS = (f"{READY}:{part}" for part in ("delayed", "reserved", "notify"))
NOW, RETRY_AFTER = 1_800_000_000, 90

MOVE_DUE = """
    local source, ready, signals = unpack(KEYS)
    local due = redis.call('ZRANGEBYSCORE', source, '-inf', ARGV[1], 'LIMIT', 0, -1)
    if #due > 0 then redis.call('ZREMRANGEBYRANK', source, 0, #due - 1) end
    local portion = {}
    for place, job in ipairs(due) do
        portion[#portion + 1] = job
        if #portion == 100 or place == #due then
            redis.call('RPUSH', ready, unpack(portion))
            for _ in ipairs(portion) do redis.call('RPUSH', signals, 1) end
            portion = {}
        end
    end
    return due"""
"""Moves all due jobs to the list, 100 per command, and pushes one signal for each job."""
RESERVE = """
    local ready, reserved, signals = unpack(KEYS)
    local text = redis.call('LPOP', ready)
    if not text then return nil end
    local job = cjson.decode(text)
    job.attempts = job.attempts + 1
    text = cjson.encode(job)
    redis.call('ZADD', reserved, ARGV[1], text)
    redis.call('LPOP', signals)
    return text"""
"""Pops the next job, counts the attempt, and reserves the job until its worker finishes or times out."""


@pytest.mark.parametrize("source", [DELAYED, RESERVED], ids=["delayed", "abandoned"])
def test_a_queue_like_laravels_moves_all_due_jobs(client, source):
    """Before each job, each of three workers looks for delayed jobs and for those of dead workers."""
    move_due, reserve = client.register_script(MOVE_DUE), client.register_script(RESERVE)

    def job(number):
        return json.dumps({"id": number, "job": "App\\Jobs\\Mail", "data": {"to": "x" * 300}, "attempts": 0})

    def work(_):
        moved, jobs = 0, []
        while True:
            moved += sum(len(move_due([key, READY, SIGNALS], [NOW])) for key in (DELAYED, RESERVED))
            if (text := reserve([READY, RESERVED, SIGNALS], [NOW + RETRY_AFTER])) is None:
                return moved, jobs
            jobs.append(json.loads(text))
            assert client.zrem(RESERVED, text) == 1

    client.zadd(source, {job(number): NOW - JOBS + number for number in range(JOBS)} | {job(-1): NOW + 1})
    with ThreadPoolExecutor(3) as workers:
        moved, jobs = zip(*workers.map(work, range(3)), strict=True)
    assert sorted(moved) == [0, 0, JOBS]
    orders = [[record["id"] for record in worker_jobs] for worker_jobs in jobs]
    assert all(order == sorted(order) for order in orders)
    assert sorted(number for order in orders for number in order) == list(range(JOBS))
    assert {record["attempts"] for worker_jobs in jobs for record in worker_jobs} == {1}
    assert client.zrange(source, 0, -1) == [job(-1)]
    assert client.keys("*") == [source]


# Celery.


@pytest.fixture(scope="session")
def celery_path(tmp_path_factory):
    """A function that returns the PYTHONPATH for a Celery version, which it installs once if necessary."""
    installed = (distribution.version for distribution in metadata.distributions(name="celery"))
    paths = dict.fromkeys(installed, "")

    def path_of(version):
        if version not in paths:
            paths[version] = fetch_package(f"celery[redis]=={version}", tmp_path_factory.mktemp("celery"))
        return paths[version]

    return path_of


@pytest.mark.parametrize("version", [pytest.param("5.5.3", marks=pytest.mark.torture), "5.7.0"])
def test_celery_runs_the_body_of_each_chord_once(url, celery_path, version):
    """Celery 5.5 counts the parts of a chord in a transaction, and 5.7 in a script."""
    sizes = [200, *[4] * 60]
    found = output_of(
        sys.executable, PROGRAMS / "celery_chords.py", url, *sizes, PYTHONPATH=celery_path(version)
    )
    assert found["version"] == version
    assert found["collected"] == [[2 * number for number in range(size)] for size in sizes]
    assert found["bodies"] == list(range(len(sizes)))
