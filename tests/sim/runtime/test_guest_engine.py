"""The simulator runs the engine of another package."""

from __future__ import annotations

import errno
import random
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from docs.example.sadik_example.engine import SqliteEngine
from sadik.errors import InvalidRequest, StorageFailed, StorageFull
from sadik.sim.profiles.run import run_seed
from sadik.sim.runtime import guest_engine
from sadik.sim.runtime.files import Fault, SimFiles
from sadik.sim.runtime.guest_engine import check_engine, open_simulated
from sadik.storage import Engine, EngineSetup
from sadik.testing.suites.engine_calls import digest
from tests.installed import installed


class KeepsFirstValue(SqliteEngine):
    def write(self, changes):
        super().write({key: value for key, value in changes.items() if key[:1] != b"r" or not self.read(key)})


@pytest.fixture(autouse=True, scope="module")
def _guests(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    points = {
        "sqlite": "docs.example.sadik_example.engine:SqliteEngine",
        "stubborn": "tests.sim.runtime.test_guest_engine:KeepsFirstValue",
    }
    with installed(tmp_path_factory.mktemp("guests"), {"sadik.engines": points}):
        yield


def opened(files: SimFiles, leftovers: ExitStack) -> Engine:
    return open_simulated(EngineSetup("sqlite", "/var/data/sqlite", files), leftovers)


@pytest.mark.parametrize("seed", range(20))
def test_power_cut_leaves_a_prefix_of_the_writes_that_includes_the_synced_ones(seed: int) -> None:
    """The entries of all parent directories of the engine's directory must be durable, too."""
    files = SimFiles()
    with ExitStack() as leftovers:
        engine = opened(files, leftovers)
        for number in range(10):
            engine.put(digest(number), b"n", b"v" * 300)
            if number == 3:
                engine.sync()
        files.power_cut(random.Random(seed))
        kept = [value is not None for value in opened(files, leftovers).get_many([*map(digest, range(10))])]
    assert kept == sorted(kept, reverse=True)
    assert sum(kept) >= 4


def test_full_disk_refuses_a_write_and_reopening_makes_up_for_a_failed_sync() -> None:
    files = SimFiles()
    with ExitStack() as leftovers:
        engine = opened(files, leftovers)
        files.capacity_bytes = 500
        with pytest.raises(StorageFull):
            engine.put(digest(1), b"n", bytes(1000))
        engine.put(digest(2), b"n", b"v")
        files.inject(Fault("sync", errno.EIO, loses=True))
        with pytest.raises(StorageFailed):
            engine.sync()
        files.clear_faults()
        files.kill()
        opened(files, leftovers)
        files.power_cut(random.Random(1), "none")
        assert opened(files, leftovers).get_many([digest(1), digest(2)]) == [None, b"v"]


@pytest.mark.parametrize(("engine", "seed"), [("sqlite", 6), ("lmdb", 4)])
def test_run_with_disk_faults_is_clean_deterministic_and_leaves_no_files(engine, seed, monkeypatch) -> None:
    with tempfile.TemporaryDirectory(
        dir=guest_engine._RAM_DIRECTORY if Path("/dev/shm").exists() else None
    ) as directory:
        monkeypatch.setattr(guest_engine, "_RAM_DIRECTORY", directory)
        first, second = (run_seed(seed, "disks", engine=engine) for _ in range(2))
        assert list(Path(directory).iterdir()) == []
    assert first.violations == []
    assert first.hash == second.hash
    assert "power_cut" in {fault.kind for fault in first.history.faults}


def test_faulty_engine_is_detected() -> None:
    assert run_seed(1, "calm", engine="stubborn").violations


def test_engine_without_files_is_refused() -> None:
    with pytest.raises(InvalidRequest, match="not 'memory'"):
        check_engine("memory")
