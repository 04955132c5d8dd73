"""Hot path 4: the log, with its checksums and its index in memory.

A store has 100,000 keys of 16 bytes, with values of 100 bytes. Each round puts or gets 1,000 random keys,
one by one or in a batch. Nothing is synced, and all files are in the page cache. LMDB writes through its
memory map, and has one transaction for each call. The floor writes to a file, or looks a key up in a dict.
"""

from __future__ import annotations

import os
import random
import struct
import zlib
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from sadik.storage.log_engine import LogEngine

pytestmark = pytest.mark.parametrize("calls", ["single", "batch"])

COUNT, ROUNDS = 1000, 100
VALUE = bytes(range(100))
HEADER = struct.Struct("<IHI")
"""Of a plain record: the checksum, and the lengths of key and value."""


Keys = list[bytes]
Measure = Callable[[Callable[[Keys], object], Callable[[Keys], Any]], None]


@pytest.fixture(params=["put", "get"])
def measure(request: pytest.FixtureRequest, benchmark: Any) -> Measure:
    """Fills a store through its function that writes keys, and times that or the one that reads them."""
    benchmark.group = f"4. the log: 1,000 {request.param}s"

    def run(write: Callable[[Keys], object], read: Callable[[Keys], Any]) -> None:
        rng = random.Random(1)
        keys = [rng.randbytes(16) for _ in range(100 * COUNT)]
        for first in range(0, len(keys), COUNT):
            write(keys[first : first + COUNT])
        work = write if request.param == "put" else read
        benchmark.pedantic(work, setup=lambda: ((rng.sample(keys, COUNT),), {}), rounds=ROUNDS)
        assert read(keys[:COUNT]) == [VALUE] * COUNT

    return run


def each(call: Callable[[bytes], Any]) -> Callable[[Keys], list[Any]]:
    return lambda keys: [*map(call, keys)]


def test_sadik(measure: Measure, tmp_path: Path, calls: str) -> None:
    with closing(LogEngine.open(str(tmp_path / "log"))) as log:
        if calls == "single":
            measure(each(lambda key: log.put(key, key, VALUE)), each(log.get))
        else:
            measure(lambda keys: log.put_many([(key, key, VALUE) for key in keys]), log.get_many)


def test_plain_python(measure: Measure, tmp_path: Path, calls: str) -> None:
    """One file that grows, and a dict of the places of its records."""
    places: dict[bytes, tuple[int, int]] = {}
    at = 0
    with (tmp_path / "log").open("a+b", buffering=0) as file:
        descriptor = file.fileno()

        def put(key: bytes) -> None:
            nonlocal at
            record = HEADER.pack(zlib.crc32(body := key + VALUE), len(key), len(VALUE)) + body
            places[key] = len(record), at
            at += os.write(descriptor, record)

        def put_many(keys: Keys) -> None:
            nonlocal at
            records = []
            for key in keys:
                record = HEADER.pack(zlib.crc32(body := key + VALUE), len(key), len(VALUE)) + body
                records.append(record)
                places[key] = len(record), at
                at += len(record)
            os.write(descriptor, b"".join(records))

        def get(key: bytes) -> bytes:
            record = os.pread(descriptor, *places[key])
            checksum, key_bytes, _ = HEADER.unpack_from(record)
            assert zlib.crc32(record[HEADER.size :]) == checksum
            return record[HEADER.size + key_bytes :]

        measure(each(put) if calls == "single" else put_many, each(get))


def test_lmdb(measure: Measure, tmp_path: Path, calls: str) -> None:
    lmdb = pytest.importorskip("lmdb")
    with lmdb.open(str(tmp_path), map_size=1 << 30, sync=False, metasync=False, writemap=True) as store:

        def put_many(keys: Keys) -> None:
            with store.begin(write=True) as transaction:
                for key in keys:
                    transaction.put(key, VALUE)

        def get_many(keys: Keys) -> list[bytes]:
            with store.begin() as transaction:
                return [*map(transaction.get, keys)]

        def get(key: bytes) -> bytes:
            with store.begin() as transaction:
                return transaction.get(key)

        if calls == "single":
            measure(each(lambda key: put_many([key])), each(get))
        else:
            measure(put_many, get_many)


def test_floor(measure: Measure, tmp_path: Path, calls: str) -> None:
    values: dict[bytes, bytes] = {}
    # As long as a record of Sadik.
    record = bytes(164)
    with (tmp_path / "log").open("ab", buffering=0) as file:

        def write(keys: Keys) -> None:
            if len(values) < 100 * COUNT:
                values.update(dict.fromkeys(keys, VALUE))
            for data in [record] * COUNT if calls == "single" else [record * COUNT]:
                file.write(data)

        measure(write, each(values.get))


def test_rocksdb(measure: Measure, tmp_path: Path, calls: str) -> None:
    rocksdict = pytest.importorskip("rocksdict")
    with closing(rocksdict.Rdict(str(tmp_path / "rocks"), rocksdict.Options(raw_mode=True))) as store:

        def write(keys: list[bytes]) -> None:
            batch = rocksdict.WriteBatch(raw_mode=True)
            for key in keys:
                batch.put(key, VALUE)
            store.write(batch)

        if calls == "single":
            measure(each(lambda key: store.put(key, VALUE)), each(store.get))
        else:
            measure(write, store.get)
