"""Unmodified applications on real nodes in two sites, during a node crash and a network partition."""

from __future__ import annotations

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from threading import Event

import pytest
import redis

from sadik.env.slow_links import LinkPlan, cut_sites, write_plan
from tests.system.apps.conftest import HOST, needs_package
from tests.system.cluster_harness import Cluster, wait_until

pytestmark = pytest.mark.filterwarnings("ignore")

LOCAL = {"n": {"ams": 2, "nyc": 2}, "r": "local", "w": "local"}


@pytest.fixture
def sites(tmp_path):
    """n1 and n3 are in ams, 80 ms from n2 and n4. Database 1 has its home in ams."""
    links = str(tmp_path / "links.json")
    with Cluster(tmp_path / "cluster", 4, zones=("ams", "nyc"), options=("--slow-links", links)) as cluster:
        write_plan(links, LinkPlan(80, {node.peer_address: node.zone for node in cluster.nodes}))
        cluster.start()
        cluster.join(cluster.nodes[1:])
        cluster[0].document("PATCH", "/v1/buckets/0", LOCAL)
        cluster[0].document("PATCH", "/v1/buckets/1", LOCAL | {"home": "ams"})
        wait_until(
            lambda: all(node.document("GET", "/v1/buckets/1").get("home") for node in cluster.nodes),
            30,
            "all nodes know the buckets",
        )
        yield cluster, links


def is_cut_off(node):
    return [*node.members().values()].count("alive") == 2


def applications(node):
    """One step of each application against a node, by name. Each returns a value that must be unique."""
    from django.contrib.sessions.backends.cache import SessionStore
    from django.core.cache.backends.redis import RedisCache
    from huey import RedisHuey
    from limits import RateLimitItemPerDay, storage

    url, key, jobs = f"redis://{HOST}:{node.resp_port}", f"{node.zone:x<32}", count()
    cache, limiter = RedisCache(f"{url}/0", {}), storage.storage_from_string(f"{url}/0")
    queue, limit = RedisHuey("jobs", url=f"{url}/1", read_timeout=1), RateLimitItemPerDay(10**6)
    task = queue.task(name="job")(lambda name: None)
    cache.set(SessionStore.cache_key_prefix + key, {"visits": 0}, None)

    def visit():
        session = SessionStore(key)
        session._cache = cache
        session["visits"] += 1
        session.save()
        return session["visits"]

    def enqueue():
        task(job := f"{node.zone} {next(jobs)}")
        return job

    return {
        "sessions": visit,
        "limiter": lambda: limiter.incr(limit.key_for(node.zone), limit.get_expiry()),
        "producer": enqueue,
        "worker": lambda: (job := queue.dequeue()) and job.args[0],
    }


@needs_package("django")
@needs_package("huey")
@needs_package("limits")
def test_only_requests_in_flight_fail_when_a_node_dies_and_a_site_is_cut_off(configured_django, sites):
    cluster, links = sites
    steps = {
        (node.zone, name): step for node in cluster.nodes[:2] for name, step in applications(node).items()
    }
    # Workers on both sides of a network partition could get the same job.
    del steps["nyc", "worker"]
    results, errors, stop = {step_id: [] for step_id in steps}, Counter(), Event()

    def repeat(step_id):
        while not stop.wait(0.002 if step_id[1] == "worker" else 0.02):
            try:
                results[step_id] += filter(None, [steps[step_id]()])
            except redis.RedisError:
                errors[step_id] += 1

    def wait_for_progress():
        before = {step_id: len(found) for step_id, found in results.items()}
        wait_until(lambda: all(len(results[step]) > before[step] + 10 for step in steps), 30, "all progress")

    with ThreadPoolExecutor(len(steps)) as pool:
        threads = [pool.submit(repeat, step_id) for step_id in steps]
        try:
            wait_for_progress()
            cluster[2].kill()
            wait_for_progress()
            cluster[2].start()
            cluster.wait_ready()
            wait_until(lambda: cluster[0].request("GET", "/v1/can-stop")[0] == 200, 30, "n3 has caught up")
            cut_sites(links, ["nyc"])
            wait_until(lambda: all(map(is_cut_off, cluster.nodes)), 30, "the nodes notice the partition")
            wait_for_progress()
            cut_sites(links, [])
            cluster.wait_ready()
            wait_for_progress()
            jobs = {*results["ams", "producer"], *results["nyc", "producer"]}
            done = results["ams", "worker"]
            wait_until(lambda: len(jobs - {*done}) <= errors["ams", "worker"], 60, "all jobs are done")
        finally:
            stop.set()
        for thread in threads:
            thread.result()

    # Each thread has one request in flight. The partition affects only the thread that uses the other site.
    assert all(failed <= 1 + (step_id == ("nyc", "producer")) for step_id, failed in errors.items()), errors
    assert not errors["nyc", "sessions"] + errors["nyc", "limiter"]
    assert {step_id: len(found) - len({*found}) for step_id, found in results.items()} == dict.fromkeys(
        steps, 0
    )
