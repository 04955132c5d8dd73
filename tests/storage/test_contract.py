"""Sadik's own engines and the engine of the example pass the conformance suite."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from sadik.testing import EngineSuite
from tests.storage.conftest import temporary_directory


@pytest.mark.usefixtures("guests")
class Suite(EngineSuite):
    @pytest.fixture
    def directory(self) -> Iterator[str]:
        with temporary_directory() as parent:
            yield f"{parent}/engine"


class TestMemory(Suite):
    name = "memory"
    persistent = False


class TestLog(Suite):
    name = "log"


class TestSmallLog(Suite):
    name = "log-small"


class TestLmdb(Suite):
    name = "lmdb"


class TestSmallLmdb(Suite):
    name = "lmdb-small"


class TestUnsyncedLmdb(Suite):
    name = "lmdb-unsynced"


class TestSqlite(Suite):
    name = "sqlite"
