"""Hot path 4: the log, with its checksums and its index in memory.

A store has 100,000 keys of 16 bytes, with values of 100 bytes. Each round writes 1,000 random keys and reads
1,000 others, key by key or in two batches. Nothing is synced, and all files are in the page cache.
``benchmarks/compare/engines.py`` compares more stores, sizes and loads.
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

pytestmark = [
    pytest.mark.benchmark(group="4. the log: 1,000 writes and 1,000 reads"),
    pytest.mark.parametrize("calls", ["single", "batch"]),
]

COUNT, ROUNDS = 1000, 100
VALUE = bytes(range(100))
HEADER = struct.Struct("<IHI")
"""Of a plain record: the checksum, and the lengths of key and value."""


def measure(
    benchmark: Any, write: Callable[[list[bytes]], object], read: Callable[[list[bytes]], Any]
) -> None:
    rng = random.Random(1)
    keys = [rng.randbytes(16) for _ in range(100 * COUNT)]
    for first in range(0, len(keys), COUNT):
        write(keys[first : first + COUNT])

    def choose() -> tuple[tuple[list[bytes], ...], dict[str, Any]]:
        return (rng.sample(keys, COUNT), rng.sample(keys, COUNT)), {}

    def one_round(written: list[bytes], asked: list[bytes]) -> Any:
        write(written)
        return read(asked)

    assert benchmark.pedantic(one_round, setup=choose, rounds=ROUNDS) == [VALUE] * COUNT


def measure_single(benchmark: Any, put: Callable[[bytes], object], get: Callable[[bytes], Any]) -> None:
    measure(benchmark, lambda keys: [*map(put, keys)], lambda keys: [*map(get, keys)])


def test_sadik(benchmark: Any, tmp_path: Path, calls: str) -> None:
    with closing(LogEngine.open(str(tmp_path / "log"))) as log:
        if calls == "single":
            measure_single(benchmark, lambda key: log.put(key, key, VALUE), log.get)
        else:
            measure(benchmark, lambda keys: log.put_many([(key, key, VALUE) for key in keys]), log.get_many)


def test_plain_python(benchmark: Any, tmp_path: Path, calls: str) -> None:
    """One file that grows, and a dict of the places of its records."""
    places: dict[bytes, tuple[int, int]] = {}
    at = 0
    with (tmp_path / "log").open("a+b", buffering=0) as file:

        def write(keys: list[bytes]) -> None:
            nonlocal at
            records = []
            for key in keys:
                body = key + VALUE
                records.append(HEADER.pack(zlib.crc32(body), len(key), len(VALUE)) + body)
                places[key] = len(records[-1]), at
                at += len(records[-1])
            file.write(b"".join(records))

        def get(key: bytes) -> bytes:
            record = os.pread(file.fileno(), *places[key])
            checksum, key_bytes, _ = HEADER.unpack_from(record)
            assert zlib.crc32(record[HEADER.size :]) == checksum
            return record[HEADER.size + key_bytes :]

        if calls == "single":
            measure_single(benchmark, lambda key: write([key]), get)
        else:
            measure(benchmark, write, lambda keys: [get(key) for key in keys])


def test_rocksdb(benchmark: Any, tmp_path: Path, calls: str) -> None:
    rocksdict = pytest.importorskip("rocksdict")
    with closing(rocksdict.Rdict(str(tmp_path / "rocks"), rocksdict.Options(raw_mode=True))) as store:

        def write(keys: list[bytes]) -> None:
            batch = rocksdict.WriteBatch(raw_mode=True)
            for key in keys:
                batch.put(key, VALUE)
            store.write(batch)

        if calls == "single":
            measure_single(benchmark, lambda key: store.put(key, VALUE), store.get)
        else:
            measure(benchmark, write, store.get)
