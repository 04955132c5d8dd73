"""The disk space reserved for compaction: writes may not use it, but deletes may."""

from __future__ import annotations

from array import array
from contextlib import suppress
from itertools import accumulate
from types import SimpleNamespace

import pytest

from sadik.errors import StorageFull
from sadik.kernels import segment
from sadik.sim.runtime.files import SimFiles
from sadik.storage.log_engine import LogEngine
from sadik.storage.reserve import check_free, only_buries
from tests.storage.log_scenario import DIRECTORY, digest, settle


@pytest.mark.parametrize(
    ("capacity", "expected"),
    # The sixteenth of a small disk omits the few bytes outside of segments.
    [(60_000_000, 3 << 20), (20_000_000, pytest.approx(20_000_000 / 16, abs=2000))],
    ids=["three segments", "a sixteenth"],
)
def test_compaction_reserve_is_the_same_after_each_open(capacity, expected) -> None:
    """It is not a share of the space that the previous run left free.

    Otherwise a node that keeps restarting on a full disk would end up with no reserve, and could never free
    its garbage.
    """
    files = SimFiles(capacity_bytes=capacity)
    reserves = set()
    turn = 0
    for _ in range(3):
        engine = LogEngine.open(DIRECTORY, files=files, partitions=4, segment_bytes_max=1 << 20)
        reserves.add(engine.reserve_bytes)
        with suppress(StorageFull):
            while True:
                # Half of what is written is garbage at once, spread over all segments.
                engine.put(digest(turn if turn % 2 else 0), b"n", bytes(100_000))
                turn += 1
        engine.close()
    assert all(reserve == expected for reserve in reserves)
    engine = LogEngine.open(DIRECTORY, files=files, partitions=4, segment_bytes_max=1 << 20)
    settle(engine, 50)
    assert files.unused_bytes() > 5_000_000
    engine.put(digest(turn), b"n", b"room again")


def test_write_that_would_take_the_reserve_is_refused() -> None:
    """The error states the free space, and what the reserve is for."""
    log = SimpleNamespace(free_bytes=lambda unknown: 1000, directory="/data")
    assert check_free(log, 900, 100) == 1000  # type: ignore[arg-type]
    with pytest.raises(StorageFull, match="/data has 1000 bytes free, and 100 are reserved for compaction"):
        check_free(log, 901, 100)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("values", "flags", "wanted"),
    [
        ((b"v",), (segment.FLAG_DEAD,), True),
        ((b"v", b"w"), (segment.FLAG_DEAD, 0), False),
        ((b"v", b""), (segment.FLAG_DEAD, 0), True),
        ((b"", b""), (0, 0), False),
        ((), (), False),
    ],
)
def test_only_batches_of_deletes_may_use_the_reserve(
    values: tuple[bytes, ...], flags: tuple[int, ...], wanted: bool
) -> None:
    """Operations that store nothing are ignored."""
    offsets = array("q", accumulate(map(len, values), initial=0))
    assert only_buries(len(values), offsets, bytes(flags)) is wanted
