"""What survives a power cut on a simulated disk. The log engine is tested against these rules."""

from __future__ import annotations

import errno
import random
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.sim.runtime.disk import KEEPS, SECTOR_BYTES
from sadik.sim.runtime.files import SimFiles
from tests.sim.disks import code_of, disk, written

SEEDS = range(200)


def outcomes(files: SimFiles, observe: Callable[[SimFiles], object]) -> set[object]:
    """Return every distinct result of ``observe`` over many power cuts at the same moment."""
    seen = set()
    for seed in SEEDS:
        copy = files.fork()
        copy.power_cut(random.Random(seed))
        seen.add(observe(copy))
    return seen


def test_synced_bytes_under_a_synced_name_always_survive() -> None:
    files = disk()
    file = written(files, "/data/f", b"safe")
    file.write_at(b"-and-more", 4)
    assert outcomes(files, lambda copy: copy.content("/data/f")[:4]) == {b"safe"}


def test_unsynced_bytes_may_be_lost_kept_or_torn() -> None:
    """All three outcomes must really occur, or runs on this disk prove nothing."""
    files = disk()
    file = written(files, "/data/f", b"", sync=True)
    file.write_at(b"x" * 2000, 0)
    seen = outcomes(files, lambda copy: copy.content("/data/f"))
    assert {b"", b"x" * 2000} <= seen
    assert any(0 < len(end) < 2000 for end in seen)  # type: ignore[arg-type]


def test_synced_file_may_be_lost_if_its_directory_was_not_synced() -> None:
    """A classic bug of other stores: a segment was synced, its directory was not, and the segment was
    lost."""
    files = disk()
    file = files.open("/data/f", create=True)
    file.write_at(b"x", 0)
    file.sync()
    assert outcomes(files, lambda copy: tuple(copy.paths())) == {(), ("/data/f",)}


def test_directory_made_without_syncing_its_parent_is_lost_with_all_in_it() -> None:
    files = disk()
    files.make_directory("/data/node")
    written(files, "/data/node/f", b"x")
    assert outcomes(files, lambda copy: tuple(copy.paths())) == {(), ("/data/node/f",)}
    files.sync_directory("/data")
    assert outcomes(files, lambda copy: tuple(copy.paths())) == {("/data/node/f",)}


def test_rename_is_atomic_and_leaves_one_name() -> None:
    """The target has the old or the new content, never neither. A persisted rename leaves no source."""
    files = disk()
    written(files, "/data/f", b"old")
    written(files, "/data/f.tmp", b"new")
    files.rename("/data/f.tmp", "/data/f")
    seen = outcomes(files, lambda copy: tuple((path, copy.content(path)) for path in copy.paths()))
    assert seen == {
        (("/data/f", b"old"), ("/data/f.tmp", b"new")),
        (("/data/f", b"new"),),
    }


def test_two_renames_never_give_a_file_two_names() -> None:
    """Even if only the second rename persists, the first name disappears."""
    files = disk()
    written(files, "/data/a", b"x")
    files.rename("/data/a", "/data/b")
    files.rename("/data/b", "/data/c")
    seen = outcomes(files, lambda copy: tuple(copy.paths()))
    assert seen == {("/data/a",), ("/data/b",), ("/data/c",)}


def test_directory_changes_persist_independently() -> None:
    """A removal may reach the disk though an earlier rename did not, so the engine must enforce the order."""
    files = disk()
    written(files, "/data/old", b"x")
    written(files, "/data/new.tmp", b"x")
    files.rename("/data/new.tmp", "/data/new")
    files.remove("/data/old")
    seen = outcomes(files, lambda copy: tuple(copy.paths()))
    assert seen == {
        ("/data/new.tmp", "/data/old"),
        ("/data/new", "/data/old"),
        ("/data/new",),
        ("/data/new.tmp",),
    }


def test_writes_may_reach_the_disk_out_of_order_and_in_pieces() -> None:
    """A later write may persist without an earlier one, leaving zeros or garbage. Sectors persist singly."""
    files = disk()
    file = written(files, "/data/f", b"")
    file.write_at(b"a" * 1000, 0)
    file.write_at(b"b" * 1000, 1000)
    seen = {bytes(end) for end in outcomes(files, lambda copy: copy.content("/data/f"))}  # type: ignore[call-overload]
    holes = [end[:1000] for end in seen if end[1000:] == b"b" * 1000 and end[:1000] != b"a" * 1000]
    assert bytes(1000) in holes
    assert any(hole.strip(b"\0a") for hole in holes), "garbage"
    assert any(
        end[:SECTOR_BYTES] != b"a" * SECTOR_BYTES and end[SECTOR_BYTES:1000] == b"a" * (1000 - SECTOR_BYTES)
        for end in seen
    ), "one sector of a write without another"
    assert any(len(end) == 2000 and not end[1000:].strip(b"\0") for end in seen), "size without bytes"


def test_unsynced_overwrite_leaves_old_or_new_bytes_never_garbage() -> None:
    files = disk()
    file = written(files, "/data/f", b"o" * 3000)
    file.write_at(b"n" * 3000, 0)
    for end in outcomes(files, lambda copy: copy.content("/data/f")):
        assert set(end) <= set(b"on")  # type: ignore[call-overload]


def test_unsynced_truncation_may_be_lost() -> None:
    """So the rollback of a failed write needs a sync like any other change."""
    files = disk()
    file = written(files, "/data/f", b"abc")
    file.truncate(1)
    assert outcomes(files, lambda copy: copy.content("/data/f")) == {b"abc", b"a"}
    file.sync()
    assert outcomes(files, lambda copy: copy.content("/data/f")) == {b"a"}


@pytest.mark.parametrize(("keep", "end"), [("none", b"one"), ("all", b"one-two-three")])
def test_power_cut_can_keep_none_or_all_of_the_unsynced_writes(keep: str, end: bytes) -> None:
    files = disk()
    file = written(files, "/data/f", b"one")
    file.write_at(b"-two", 3)
    file.write_at(b"-three", 7)
    assert keep in KEEPS
    files.power_cut(random.Random(0), keep)  # type: ignore[arg-type]
    assert files.content("/data/f") == files.durable_content("/data/f") == end


def test_power_cut_kills_handles_and_frees_locks() -> None:
    files = disk()
    file, lock = written(files, "/data/f", b"x"), files.lock("/data/LOCK")
    view = memoryview(file.map(4))
    files.power_cut(random.Random(1))
    for call in (lambda: file.read_at(1, 0), lambda: file.write_at(b"y", 0), file.sync, file.size):
        assert code_of(call) == errno.ESTALE
    files.lock("/data/LOCK")
    lock.release()
    assert code_of(lambda: files.lock("/data/LOCK")) == errno.EWOULDBLOCK
    files.open("/data/f", write=True).write_at(b"z", 0)
    assert bytes(view[:1]) == b"x"
    file.close()


def test_same_seed_gives_the_same_outcome() -> None:
    def end(seed: int) -> dict[str, bytes]:
        files = disk()
        for name in "abcdef":
            file = files.open(f"/data/{name}", create=True)
            for i in range(5):
                file.write_at(name.encode() * 700, i * 650)
        files.power_cut(random.Random(seed))
        return {path: files.content(path) for path in files.paths()}

    assert all(end(seed) == end(seed) for seed in range(20))
    assert len({repr(end(seed)) for seed in range(20)}) > 10


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("write"), st.integers(0, 1500), st.binary(max_size=600)),
        st.tuples(st.just("truncate"), st.integers(0, 1500)),
        st.tuples(st.just("sync")),
    ),
    max_size=12,
)


@given(STEPS, st.integers(0, 2**32))
def test_content_matches_a_bytearray_model_and_a_power_cut_leaves_a_legal_state(
    steps: list[tuple[object, ...]], seed: int
) -> None:
    """Each surviving byte was at that offset at the last sync or in a later write, or lies in a hole."""
    files = disk()
    file = written(files, "/data/f", b"")
    model = bytearray()
    durable, since, lengths = b"", [], {0}
    for step in steps:
        match step:
            case ("write", int(offset), bytes(data)):
                if data:
                    model.extend(bytes(max(0, offset - len(model))))
                    model[offset : offset + len(data)] = data
                    since.append((offset, data))
                file.write_at(data, offset)
            case ("truncate", int(length)):
                del model[length:]
                model.extend(bytes(length - len(model)))
                file.truncate(length)
            case _:
                file.sync()
                durable, since, lengths = bytes(model), [], set()
        lengths.add(len(model))
        assert file.read_at(5000, 0) == model
        assert files.durable_content("/data/f") == durable
    changed = bool(since) or len(lengths) > 1
    files.power_cut(random.Random(seed))
    end = files.content("/data/f")
    if not changed:
        assert end == durable
    for position, byte in enumerate(end[: len(durable)]):
        legal = {durable[position], 0} | {
            data[position - offset] for offset, data in since if offset <= position < offset + len(data)
        }
        if byte not in legal:
            # Garbage only where a truncation may have cut the durable bytes away first.
            assert any(length <= position for length in lengths)
