"""Directories for engines, and engines that are installed for these tests alone."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator

import pytest

from tests.installed import installed

GUESTS = {
    "log-small": "tests.storage.variants:SmallLog",
    "lmdb-small": "tests.storage.variants:SmallLmdb",
    "lmdb-unsynced": "tests.storage.variants:UnsyncedLmdb",
    "sqlite": "docs.example.sadik_example.engine:SqliteEngine",
}


@pytest.fixture(scope="module")
def guests(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Installs ``GUESTS``."""
    with installed(tmp_path_factory.mktemp("guests"), {"sadik.engines": GUESTS}):
        yield


def temporary_directory() -> tempfile.TemporaryDirectory[str]:
    """Use memory if possible, because these tests wait for many syncs and none of them cuts the power."""
    memory = "/dev/shm"
    return tempfile.TemporaryDirectory(
        prefix="sadik-storage-", dir=memory if os.access(memory, os.W_OK) else None
    )


@pytest.fixture
def directory() -> Iterator[str]:
    """A path that does not exist yet."""
    with temporary_directory() as parent:
        yield f"{parent}/engine"
