"""Behaviour specific to the LMDB engine: map growth, errors, checksums and format compatibility."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import lmdb
import pytest

from sadik.errors import CorruptRecord, StorageError, StorageFull, WrongFormat
from sadik.storage.engine import ERROR, Entry
from sadik.storage.lmdb_engine import LmdbEngine

LAST = b"\xff" * 16


def digest(number: int) -> bytes:
    return number.to_bytes(16, "big")


def test_map_grows_while_a_batch_is_written(directory: str) -> None:
    """The batch that hits the limit is transparently retried in a larger map."""
    engine = LmdbEngine.open(directory, map_bytes_first=1 << 16)
    for start in range(0, 400, 100):
        engine.put_many([(digest(i), b"n", b"x" * 3000) for i in range(start, start + 100)], 1)
    assert engine.statistics().details["map_bytes"] >= 400 * 3000  # type: ignore[operator]
    assert (engine.count(1), len(engine.scan(b"", LAST, 1000))) == (400, 400)
    engine.close()


def test_map_at_its_limit_refuses_the_batch_whole_and_recovers(directory: str) -> None:
    """Reads continue, counts match the stored data, and freed space is reused."""
    engine = LmdbEngine.open(directory, map_bytes_first=1 << 16, map_bytes_max=1 << 18)
    engine.put_many([(digest(i), b"n", b"x" * 2000) for i in range(40)], 1)
    with pytest.raises(StorageFull):
        engine.put_many([(digest(i), b"n", b"y" * 2000) for i in range(20, 300)], 1)
    assert engine.get_many([digest(20), digest(50)]) == [b"x" * 2000, None]
    assert engine.count(1) == 40
    for i in range(30):
        engine.remove(digest(i))
    engine.put_many([(digest(i), b"n", b"z" * 2000) for i in range(100, 120)], 1)
    assert engine.count(1) == 30
    engine.close()


@pytest.mark.parametrize(
    ("free_bytes", "answers"),
    [(0, ["StorageFull", "StorageFull", "stored"]), (1 << 40, ["StorageFailed"] * 3)],
    ids=["full disk", "failing disk"],
)
def test_short_write_is_a_full_disk_if_no_space_is_free_and_a_failure_otherwise(
    directory: str, free_bytes: int, answers: list[str]
) -> None:
    """LMDB reports "Input/output error" for both. Reads continue; after a failure, writes need a reopen.

    A file size limit causes the short write, and is lifted before the last write.
    """
    script = f"""
import resource
from sadik.env.files import SystemFiles
from sadik.errors import StorageError
from sadik.storage.lmdb_engine import LmdbEngine

class Files(SystemFiles):
    def free_bytes(self, directory): return {free_bytes}

def put(size):
    try:
        engine.put(bytes(16), b"n", bytes(size))
    except StorageError as error:
        assert engine.get(bytes(16)) == b"small"
        return type(error).__name__
    return "stored"

engine = LmdbEngine.open({directory!r}, files=Files())
engine.put(bytes(16), b"n", b"small")
limit = resource.getrlimit(resource.RLIMIT_FSIZE)
resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 17, limit[1]))
print(put(1 << 20), put(1 << 18))
resource.setrlimit(resource.RLIMIT_FSIZE, limit)
print(put(1 << 20))
engine.close()
engine = LmdbEngine.open({directory!r})
print(len(engine.get(bytes(16))), put(1000))
"""
    ended = subprocess.run([sys.executable, "-c", script], check=False, capture_output=True, text=True)
    stored = 1 << 20 if answers[-1] == "stored" else len(b"small")
    assert ended.stdout.split() == [*answers, str(stored), "stored"], ended.stderr


@pytest.fixture
def corrupt(directory: str) -> LmdbEngine:
    """Keys 0 to 2; a bit of the value of key 1 is flipped behind the engine's back."""
    engine = LmdbEngine.open(directory)
    engine.put_many([(digest(i), b"n", b"value-to-find-%d" % i) for i in range(3)], 1)
    engine.close()
    path = Path(directory) / "data.mdb"
    raw = bytearray(path.read_bytes())
    assert raw.count(b"value-to-find-1") == 1
    raw[raw.index(b"value-to-find-1")] ^= 4
    path.write_bytes(raw)
    return LmdbEngine.open(directory)


def test_corrupt_record_is_an_error_everywhere_and_never_absent(corrupt: LmdbEngine) -> None:
    assert corrupt.losses == 0
    with pytest.raises(CorruptRecord, match=digest(1).hex()):
        corrupt.get(digest(1))
    with pytest.raises(CorruptRecord):
        corrupt.get_many([digest(0), digest(1)])
    assert list(corrupt.read_batch(3, digest(0) + digest(1) + digest(2)).status) == [0, ERROR, 0]
    assert corrupt.scan(b"", LAST, 9)[1] == Entry(digest(1), 0, 0, b"", None)
    assert (corrupt.losses, corrupt.statistics().corrupt_records) == (1, 1)
    corrupt.retire(0)
    corrupt.retire(1)
    assert [corrupt.maintain(1 << 20) for _ in range(2)][-1] is False, "the sweep ends all the same"
    assert corrupt.scan(b"", LAST, 9) == [Entry(digest(1), 0, 0, b"", None)]
    with pytest.raises(CorruptRecord):
        corrupt.get(digest(1))
    corrupt.close()


def test_corrupt_record_is_repaired_by_a_write(corrupt: LmdbEngine) -> None:
    """Counts stay correct, because the header that they are based on is intact."""
    with pytest.raises(CorruptRecord):
        corrupt.get(digest(1))
    corrupt.put(digest(1), b"n", b"repaired", 1)
    assert (corrupt.get(digest(1)), corrupt.count(1)) == (b"repaired", 3)
    assert (corrupt.losses, corrupt.statistics().corrupt_records) == (1, 0)
    corrupt.close()


def test_record_stored_under_another_key_is_an_error(directory: str) -> None:
    """The checksum covers the digest, so a record under a wrong key counts as corrupt, too."""
    LmdbEngine.open(directory).close()
    engine = LmdbEngine.open(directory)
    engine.put(digest(1), b"n", b"v")
    engine.close()
    with lmdb.open(directory, max_dbs=3) as environment:
        records = environment.open_db(b"records")
        with environment.begin(write=True, db=records) as transaction:
            raw = transaction.get(digest(1))
            transaction.put(digest(2), raw)
            transaction.put(digest(3), raw[:12])
    engine = LmdbEngine.open(directory)
    assert list(engine.read_batch(3, digest(1) + digest(2) + digest(3)).status) == [0, ERROR, ERROR]
    engine.close()


def test_older_format_opens_and_is_upgraded(directory: str) -> None:
    engine = LmdbEngine.open(directory)
    engine.put(digest(1), b"n", b"v")
    engine.close()
    with lmdb.open(directory, max_dbs=3) as environment, environment.begin(write=True) as transaction:
        transaction.put(b"format", b"1")
    engine = LmdbEngine.open(directory)
    assert engine.get(digest(1)) == b"v"
    engine.close()
    with lmdb.open(directory, max_dbs=3) as environment, environment.begin() as transaction:
        assert transaction.get(b"format") == b"2"


def test_newer_format_is_refused_and_left_alone(directory: str) -> None:
    LmdbEngine.open(directory).close()
    with lmdb.open(directory, max_dbs=3) as environment, environment.begin(write=True) as transaction:
        transaction.put(b"format", b"3")
    before = (Path(directory) / "data.mdb").read_bytes()
    for _ in range(2):
        with pytest.raises(WrongFormat, match="format 3"):
            LmdbEngine.open(directory)
    assert (Path(directory) / "data.mdb").read_bytes() == before


def test_database_of_another_program_is_refused_and_left_alone(directory: str) -> None:
    Path(directory).mkdir()
    with lmdb.open(directory) as environment, environment.begin(write=True) as transaction:
        transaction.put(b"theirs", b"1")
    before = (Path(directory) / "data.mdb").read_bytes()
    with pytest.raises(WrongFormat, match="another program"):
        LmdbEngine.open(directory)
    assert (Path(directory) / "data.mdb").read_bytes() == before


def test_file_that_is_no_database_is_refused_and_left_alone(directory: str) -> None:
    Path(directory).mkdir()
    (Path(directory) / "data.mdb").write_bytes(b"not a database" * 1000)
    with pytest.raises(WrongFormat):
        LmdbEngine.open(directory)
    assert (Path(directory) / "data.mdb").read_bytes() == b"not a database" * 1000


def test_missing_package_is_named_with_the_command_that_installs_it(
    directory: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "lmdb", None)
    with pytest.raises(StorageError, match="pip install 'lmdb>="):
        LmdbEngine.open(directory)
    assert not Path(directory).exists()


def test_importing_the_engine_does_not_import_lmdb() -> None:
    """The lmdb package is needed only by those who use this engine."""
    script = "import sys, sadik.storage.lmdb_engine; sys.exit('lmdb' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", script], check=False).returncode == 0


def test_space_index_is_rebuilt_for_a_directory_of_an_older_version(directory: str) -> None:
    """Also if a version without the index has written to it since. No key may be missing from its space."""
    engine = LmdbEngine.open(directory)
    engine.put_many([(digest(i), b"n", b"v") for i in range(40)], 1)
    engine.put(digest(7), b"n", b"v", 2)
    engine.close()
    environment = lmdb.open(directory, max_dbs=1)
    records = environment.open_db(b"records")
    with environment.begin(write=True, db=records) as transaction:
        transaction.delete(digest(3))
        transaction.delete(digest(7))
    environment.close()
    for _ in range(2):
        engine = LmdbEngine.open(directory)
        assert [entry.digest for entry in engine.scan(b"", LAST, 99, space=1)] == [
            digest(i) for i in range(40) if i not in (3, 7)
        ]
        assert engine.scan(b"", LAST, 99, space=2) == []
        engine.close()
