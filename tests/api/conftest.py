"""Fixtures: cheap password hashing, an empty node, and a real Redis for tests that compare replies."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from sadik.api import logins
from tests.api.resp_harness import SERVERS, Harness, Redis, running_redis


@pytest.fixture(scope="module")
def redis(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Redis]:
    with running_redis(str(tmp_path_factory.mktemp("redis"))) as port:
        connection = Redis(port)
        yield connection
        connection.close()


@pytest.fixture
def port_of_redis_7_2(tmp_path: Path) -> Iterator[int]:
    """An empty Redis of the version that Sadik reports to its clients."""
    if "redis-7.2" not in SERVERS:
        pytest.skip("Redis 7.2 is not installed")
    with running_redis(str(tmp_path), SERVERS["redis-7.2"]) as port:
        yield port


@pytest.fixture
def redis_7_2(port_of_redis_7_2: int) -> Iterator[Redis]:
    with closing(Redis(port_of_redis_7_2)) as connection:
        yield connection


@pytest.fixture
def sadik() -> Iterator[Harness]:
    """One connection to an empty node."""
    with Harness() as harness:
        yield harness


@pytest.fixture(autouse=True)
def quick_passwords(monkeypatch: pytest.MonkeyPatch) -> None:
    """A real password hash takes a quarter of a second, and some tests compute many."""
    monkeypatch.setattr(logins, "_COST", 1 << 4)
