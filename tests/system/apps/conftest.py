"""Servers for the application tests: one node, two clusters, and Redis, which validates the tests."""

from __future__ import annotations

import logging
import shutil
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from importlib.util import find_spec
from pathlib import Path

import pytest
import redis

from tests.api.resp_harness import REDIS_SERVER, running_redis
from tests.system import processes
from tests.system.apps.programs import PROGRAMS, fetch
from tests.system.cluster_harness import Cluster, lone_node, wait_until

HOST = "127.0.0.1"


def needs_package(name: str) -> pytest.MarkDecorator:
    """Skip where an application is not installed; the extra ``apps`` has most of them."""
    return pytest.mark.skipif(find_spec(name) is None, reason=f"{name} is not installed")


@contextmanager
def one_node(directory: Path) -> Iterator[int]:
    node = lone_node(directory / "data")
    try:
        yield node.resp_port
    finally:
        node.kill()


@contextmanager
def three_nodes(directory: Path) -> Iterator[int]:
    with Cluster.form(directory, 3) as cluster:
        yield cluster[1].resp_port


@contextmanager
def large_cluster(directory: Path) -> Iterator[Cluster]:
    """Five nodes of two processes each. Database 0 is a single-partition (``together``) bucket."""
    with Cluster.form(directory, 5, options=processes.options(2)) as cluster:
        wait_until(
            lambda: (
                all(
                    len(processes.live_processes(node, other.name)) == 2
                    for node in cluster.nodes
                    for other in cluster.nodes
                )
                and all(node.layout()["step"] == "settled" for node in cluster.nodes)
            ),
            processes.TIMEOUT_S,
            "all processes are up",
        )
        cluster[0].document("PATCH", "/v1/buckets/0", {"together": True})
        yield cluster


@contextmanager
def ten_processes(directory: Path) -> Iterator[int]:
    with large_cluster(directory) as cluster:
        yield cluster[1].resp_port


@contextmanager
def real_redis(directory: Path) -> Iterator[int]:
    if REDIS_SERVER is None:
        pytest.skip("redis-server is not installed")
    with running_redis(str(directory)) as port:
        yield port


@pytest.fixture(autouse=True)
def log_level() -> Iterator[None]:
    """Restore the root log level. Celery changes it for the whole process, and other tests check for
    warnings."""
    logger = logging.getLogger()
    level = logger.level
    yield
    logger.setLevel(level)


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(one_node, id="node"),
        pytest.param(three_nodes, id="cluster", marks=pytest.mark.deep),
        pytest.param(ten_processes, id="together", marks=pytest.mark.torture),
        pytest.param(real_redis, id="redis", marks=pytest.mark.torture),
    ],
)
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """The port that all applications of a module use, each with its own database."""
    serve: Callable[[Path], AbstractContextManager[int]] = request.param
    with serve(tmp_path_factory.mktemp("apps")) as port:
        yield port


@pytest.fixture
def port(server: int) -> int:
    """The port of the server, after FLUSHALL."""
    with redis.Redis(HOST, server) as client:
        client.flushall()
    return server


@pytest.fixture
def url(port: int) -> str:
    """The URL of the empty server."""
    return f"redis://{HOST}:{port}/0"


@pytest.fixture(scope="session")
def configured_django() -> None:
    """Configure Django's settings, which is possible only once per process."""
    import django
    from django.conf import settings

    settings.configure(USE_TZ=True, SECRET_KEY="tests")
    django.setup()


@pytest.fixture(scope="session")
def bullmq(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of the programs, with BullMQ installed beside them."""
    directory = shutil.copytree(PROGRAMS, tmp_path_factory.mktemp("bullmq") / "programs")
    fetch("npm", "install", "--no-audit", cwd=directory)
    return directory
