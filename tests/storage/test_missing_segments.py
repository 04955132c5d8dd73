"""Segment files that are missing, outdated or from another directory are reported like other damage."""

from __future__ import annotations

import os
import random
import shutil
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.errors import CorruptRecord, StorageError, WrongFormat
from sadik.sim.runtime.files import CrashPoint, SimFiles
from sadik.storage.log_engine import LogEngine
from tests.storage.log_scenario import (
    DIRECTORY,
    KEYS,
    Scenario,
    as_version_1,
    contents,
    digest,
    open_log,
    segments,
    settle,
)

COUNT = 60
RELEASED = Path(__file__).parents[1] / "system" / "released" / "470053b"
ABSENT_KEY = digest(1000)


def value(number: int) -> bytes:
    return b"%d " % number * 60


def stored(files: SimFiles) -> dict[bytes, bytes | None]:
    """Several segments, closed; returns what they hold."""
    engine = open_log(files)
    engine.system_put(b"layout", b"of this cluster")
    for number in range(COUNT):
        engine.put(digest(number), b"n", value(number))
    engine.close()
    assert len(segments(files)) >= 4
    return {digest(number): value(number) for number in range(COUNT)}


def answer(engine: LogEngine, key: bytes) -> bytes | type[CorruptRecord] | None:
    try:
        return engine.get(key)
    except CorruptRecord:
        return CorruptRecord


def lost(engine: LogEngine) -> int:
    """Return the number of keys that raise an error. All other keys must have their newest value."""
    found = [answer(engine, digest(number)) for number in range(COUNT)]
    assert all(result in (CorruptRecord, value(number)) for number, result in enumerate(found))
    return found.count(CorruptRecord)


@pytest.mark.parametrize("with_snapshot", [True, False])
@pytest.mark.parametrize("cut", [False, True])
@pytest.mark.parametrize("index", [0, 2, -1])
def test_a_segment_that_is_missing_or_empty_is_damage(
    index: int, cut: bool, with_snapshot: bool, caplog: pytest.LogCaptureFixture
) -> None:
    files = SimFiles()
    expected = stored(files)
    whole = files.fork()
    path = sorted(segments(files))[index]
    if cut:
        files.open(path, write=True).truncate(0)
    else:
        files.remove(path)
    if not with_snapshot:
        files.remove(path.replace(".segment", ".keydir"))
    for _ in range(3):
        caplog.clear()
        engine = open_log(files)
        assert path in caplog.text
        assert "missing or empty" in caplog.text
        assert lost(engine) > 5
        # The segment's snapshot identifies the lost keys.
        assert engine.in_doubt == (not with_snapshot)
        assert answer(engine, ABSENT_KEY) is (None if with_snapshot else CorruptRecord)
        assert engine.statistics().quarantined_segments == 1
        assert list(engine.system_items()) == [(b"layout", b"of this cluster")]
        engine.put(digest(0), b"n", value(0))
        assert engine.get(digest(0)) == value(0)
        settle(engine, 3)
        engine.close()
    # The file is restored.
    files.open(path, write=True).write_at(whole.content(path), 0)
    engine = open_log(files)
    assert (contents(engine), engine.losses) == (expected, 0)


def test_an_accepted_loss_of_a_missing_segment_stays_accepted() -> None:
    files = SimFiles()
    stored(files)
    path = sorted(segments(files))[1]
    files.remove(path)
    files.remove(path.replace(".segment", ".keydir"))
    engine = open_log(files)
    assert engine.in_doubt
    engine.accept_loss()
    for _ in range(3):
        assert answer(engine, ABSENT_KEY) is None
        engine.close()
        engine = open_log(files)
    settle(engine)
    assert not files.exists(path)
    assert engine.statistics().quarantined_segments == 0
    engine.close()
    engine = open_log(files)
    assert engine.losses == 0


@pytest.mark.parametrize("kept", ["nothing", "FORMAT", "keydir"])
def test_directory_without_its_manifest_is_unverified(kept: str) -> None:
    files = SimFiles()
    expected = stored(files)
    whole = files.fork()
    for path in files.paths():
        name = path.rpartition("/")[2]
        if name != kept and not name.endswith(("segment", kept)):
            files.remove(path)
    for _ in range(2):
        engine = open_log(files)
        assert engine.in_doubt
        assert lost(engine) == COUNT
        with pytest.raises(CorruptRecord):
            engine.system_items()
        engine.close()
    back = files.fork()
    back.remove(f"{DIRECTORY}/MANIFEST")
    back.open(f"{DIRECTORY}/MANIFEST", create=True).write_at(whole.content(f"{DIRECTORY}/MANIFEST"), 0)
    assert contents(open_log(back)) == expected
    engine = open_log(files)
    engine.accept_loss()
    for _ in range(2):
        assert contents(engine) == expected
        assert answer(engine, ABSENT_KEY) is None
        assert engine.statistics().quarantined_segments == 0
        engine.close()
        engine = open_log(files)


def test_damaged_manifest_gives_all_data_or_an_unverified_log() -> None:
    files = SimFiles()
    expected = stored(files)
    path = f"{DIRECTORY}/MANIFEST"
    half = len(files.content(path)) // 2
    for offset in range(0, half, 37):
        copy = files.fork()
        copy.flip(path, offset)
        copy.flip(path, offset + half)
        engine = open_log(copy)
        assert contents(engine) == expected or engine.in_doubt
    files.open(path, write=True).truncate(half)
    assert open_log(files).in_doubt


def test_directory_of_version_2_opens_without_loss_and_is_upgraded() -> None:
    files = SimFiles()
    expected = stored(files)
    files.damage(f"{DIRECTORY}/FORMAT", 0, b"sadik log engine 2\n")
    engine = open_log(files)
    assert (engine.losses, contents(engine)) == (0, expected)
    engine.close()
    assert files.content(f"{DIRECTORY}/FORMAT") == b"sadik log engine 3\n"
    files.damage(f"{DIRECTORY}/FORMAT", 0, b"sadik log engine 2\n")
    files.remove(sorted(segments(files))[0])
    assert open_log(files).losses, "it had a manifest, too"


def test_directory_without_a_manifest_opens_without_loss_and_gets_one() -> None:
    files = SimFiles()
    expected = stored(files)
    as_version_1(files)
    files.remove(sorted(segments(files))[1])
    engine = open_log(files)
    # Gaps in the numbers are normal, because compaction deletes segments.
    assert engine.losses == 0
    assert contents(engine).items() < expected.items()
    engine.close()
    assert files.content(f"{DIRECTORY}/FORMAT") == b"sadik log engine 3\n"
    files.remove(sorted(segments(files))[0])
    assert open_log(files).losses


@pytest.mark.parametrize("node", ["n1", "n2", "n3"])
def test_a_directory_of_470053b_gets_a_manifest(tmp_path: Path, node: str) -> None:
    shutil.copytree(RELEASED / node / "log", tmp_path / "log")
    found = []
    for _ in range(2):
        engine = LogEngine.open(str(tmp_path / "log"))
        assert engine.losses == 0
        assert (tmp_path / "log" / "MANIFEST").exists()
        found.append((contents(engine), list(engine.system_items())))
        engine.close()
    assert found[0] == found[1]
    assert len(found[0][0]) > 50
    for path in (tmp_path / "log").glob("*1.*"):
        path.unlink()
    engine = LogEngine.open(str(tmp_path / "log"))
    assert engine.in_doubt
    assert list(engine.system_items()) == found[0][1]
    engine.close()


def test_another_directory_s_segment_is_refused_by_name() -> None:
    files, other = SimFiles(), SimFiles()
    expected = stored(files)
    engine = open_log(other, seed=99)
    engine.put(digest(1), b"n", b"another node's")
    engine.close()
    content = other.content(f"{DIRECTORY}/0000000001.segment")
    for number in (2, 77):
        copy = files.fork()
        path = f"{DIRECTORY}/{number:010}.segment"
        if copy.exists(path):
            copy.remove(path)
        copy.open(path, create=True).write_at(content, 0)
        before = {path: copy.content(path) for path in copy.paths()}
        with pytest.raises(WrongFormat, match=path):
            open_log(copy)
        assert {path: copy.content(path) for path in copy.paths()} == before
        copy.remove(path)
        engine = open_log(copy)
        assert bool(engine.losses) == (number == 2)
        assert number == 2 or contents(engine) == expected


def test_segment_from_an_older_backup_counts_as_truncated() -> None:
    files = SimFiles()
    engine = open_log(files)
    engine.put(digest(0), b"n", value(0))
    engine.sync()
    older = files.fork()
    for number in range(COUNT):
        engine.put(digest(number), b"n", value(number))
    engine.close()
    (path,) = segments(older)
    files.remove(path)
    files.remove(path.replace(".segment", ".keydir"))
    files.open(path, create=True).write_at(older.content(path), 0)
    engine = open_log(files)
    assert engine.in_doubt
    assert lost(engine)


def test_files_that_are_not_segments_are_ignored(tmp_path: Path) -> None:
    directory = tmp_path / "log"
    engine = LogEngine.open(str(directory))
    engine.put(digest(1), b"n", b"v")
    engine.close()
    (directory / "lost+found").mkdir()
    for name in (".DS_Store", "0000000001.segment.bak", "0000000001.segment (1)", "0000000002.segment~"):
        shutil.copy(directory / "0000000001.segment", directory / name)
    engine = LogEngine.open(str(directory))
    assert (contents(engine), engine.losses) == ({digest(1): b"v"}, 0)
    engine.close()


def test_read_only_copy_is_refused_with_a_clear_error(tmp_path: Path) -> None:
    directory = tmp_path / "log"
    engine = LogEngine.open(str(directory))
    engine.put(digest(1), b"n", b"v")
    engine.close()
    shutil.copytree(directory, tmp_path / "copy")
    engine = LogEngine.open(str(tmp_path / "copy"))
    assert (contents(engine), engine.losses) == ({digest(1): b"v"}, 0)
    engine.close()
    if os.geteuid():
        (tmp_path / "copy" / "LOCK").chmod(0o400)
        with pytest.raises(StorageError, match="LOCK"):
            LogEngine.open(str(tmp_path / "copy"))


@given(st.data())
@settings(max_examples=200)
def test_removing_any_files_after_crashes_causes_errors_but_no_wrong_reads(data: st.DataObject) -> None:
    """Several runs end in kills and power cuts, and then some files are removed.

    Each durable value is then readable or an error. It is readable once the files are restored, unless the
    manifest was among them, because what was written without it may leave errors.
    """
    seed = data.draw(st.integers(0, 10_000), label="seed")
    runs = data.draw(st.integers(1, 3), label="lives")
    rng = random.Random(seed)
    files = SimFiles()
    scenario = Scenario(files, seed)
    for run in range(runs):
        files.crash_before(len(files.trace) + rng.randrange(30, 250))
        with suppress(CrashPoint):
            scenario.open()
            scenario.run(150)
        cut = rng.random() < 0.7
        if cut:
            files.power_cut(rng)
        else:
            files.kill()
        if run < runs - 1:
            scenario.check(scenario.open(), power_cut=cut)
            files.kill()
    names = [path for path in files.paths() if not path.endswith("LOCK")]
    removed = data.draw(st.sets(st.sampled_from(names)) if names else st.just(set[str]()), label="gone")
    if all(path.endswith((".keydir", ".tmp")) for path in set(names) - removed):
        # With no files left, it is a new directory.
        return
    saved = {path: files.content(path) for path in removed}
    for path in removed:
        files.remove(path)
    for back in (False, True):
        if back:
            for path, content in saved.items():
                if path.endswith(".segment") and files.exists(path) and files.content(path):
                    # The engine did not know of this segment, and has reused its number.
                    path = path.replace("/0", "/1")
                elif files.exists(path):
                    files.remove(path)
                files.open(path, create=True).write_at(content, 0)
        engine = open_log(files, seed=runs)
        for number in range(KEYS):
            key = digest(number)
            states = scenario.written.get(key, [None])[scenario.durable.get(key, 1) - 1 :]
            allowed = [*states, scenario.unsure.get(key, states[0])]
            if not back or any(path.endswith("MANIFEST") for path in removed):
                allowed.append(CorruptRecord)
            assert answer(engine, key) in allowed, f"key {number}, {back=}"
        files.kill()
