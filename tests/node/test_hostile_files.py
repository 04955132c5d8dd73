"""Fuzzing of a data directory's files, with valid or invalid checksums.

The node either refuses the directory with a reason, or opens it. Then each key returns its old value or an
error, and the node works, also after the next restart. Damage that only a checksum could have revealed is
read like other data, and breaks nothing.
"""

from __future__ import annotations

import random
import struct
from functools import cache

import pytest

from sadik.errors import SadikError
from sadik.kernels import segment
from sadik.node.buckets.registry import BucketProperties
from sadik.sim.runtime.files import SimFiles
from sadik.storage.engine import Engine
from sadik.storage.log_engine import LogEngine
from sadik.storage.manifest import MANIFEST_FILE
from sadik.storage.segment_file import DATA_START, HEADER_BYTES
from tests import hostile
from tests.hostile import no_logged_errors
from tests.kernels.fuzz_resp import command
from tests.node.cluster import Cluster, run

KEYS = [b"key-%d" % number for number in range(12)]
RECORD = segment.RECORD_HEADER_BYTES
_U32 = struct.Struct("<I")


@cache
def directory() -> tuple[SimFiles, dict[bytes, bytes]]:
    """The directory of one of three nodes, with all data types, hints, a bucket and members. Also returns the
    version sets of ``KEYS`` in it."""

    async def scenario() -> tuple[SimFiles, dict[bytes, bytes]]:
        async with Cluster(3, engine="log") as cluster:
            await cluster.node("n1").bucket_changes.set_properties(b"other", BucketProperties(n=2))
            client = cluster.connect("n1")
            for key in KEYS:
                assert (await cluster.set("n1", key, b"value of " + key)).ok
                client.send(command(b"HSET", b"h" + key, b"field", key) + command(b"INCR", b"i" + key))
                client.send(command(b"ZADD", b"z" + key, b"1", key) + command(b"SADD", b"s" + key, key))
            await client.wait(4 * len(KEYS))
            await cluster.isolate("n3")
            for key in KEYS:
                await cluster.set("n1", b"hinted " + key, b"value")
            assert cluster.hints("n1")
            held = {key: cluster.holds("n1", key) for key in KEYS}
            await cluster.stop("n1")
            return cluster.disks["n1"].fork(), held

    return run(scenario())


def with_valid_checksums(path: str, data: bytes) -> bytes:
    """A file's bytes with recomputed checksums, as far as its structure can be parsed."""
    buffer = bytearray(data)

    def seal(start: int, stop: int) -> None:
        if stop + _U32.size <= len(buffer):
            _U32.pack_into(buffer, stop, segment.crc32c(bytes(buffer[start:stop])))

    if path.endswith(MANIFEST_FILE):
        half = len(buffer) // 2
        for start in (0, half):
            length = int.from_bytes(buffer[start + 16 : start + 24], "little")
            if length < half:
                seal(start, start + length)
    elif path.endswith(".keydir"):
        buffer[88:92] = _U32.pack(segment.crc32c(bytes(buffer[96:])))
        seal(0, 92)
    elif path.endswith(".segment"):
        for start in (0, HEADER_BYTES):
            seal(start, start + HEADER_BYTES - _U32.size)
        _reseal_records(buffer)
    return bytes(buffer)


def _reseal_records(buffer: bytearray) -> None:
    salt, at = bytes(buffer[16:32]), DATA_START
    while at + RECORD <= len(buffer):
        head = bytes(buffer[at : at + RECORD])
        length = int.from_bytes(head[12:16], "little") + int.from_bytes(head[44:47], "little")
        body = bytes(buffer[at + RECORD : at + RECORD + length])
        head = salt[12:] + head[4:8] + _U32.pack(segment.crc32c(body)) + head[12:]
        head = head[:4] + _U32.pack(segment.crc32c(salt + at.to_bytes(8, "little") + head[8:])) + head[8:]
        buffer[at : at + RECORD] = head
        at += RECORD + length


def test_recomputing_valid_checksums_changes_nothing() -> None:
    """Otherwise the fuzzer would reach no code after the checksum verification."""
    files, _ = directory()
    for path in files.paths():
        assert with_valid_checksums(path, files.content(path)) == files.content(path), path


def corrupt_file(rng: random.Random, files: SimFiles) -> bool:
    """Mutate a file. Return whether its checksums were left to detect that."""
    paths = [path for path in files.paths() if files.content(path)]
    path = rng.choice(paths)
    data = files.content(path)
    changed = hostile.changed(rng, data, [files.content(path) for path in paths])
    is_detectable = rng.random() < 0.3 and path.endswith(".segment")
    if not is_detectable:
        changed = with_valid_checksums(path, changed)
    file = files.open(path, write=True)
    file.truncate(0)
    file.write_at(changed, 0)
    file.sync()
    file.close()
    return is_detectable


def corrupt_records(rng: random.Random, files: SimFiles) -> None:
    """Write mutated records and system values through the log engine."""
    log = rng.choice(("/data/log", "/data/hints"))
    engine: Engine = LogEngine.open(log, files=files, partitions=16, segment_bytes_max=1 << 20)
    entries = engine.scan(b"", b"\xff" * 16, 1000)
    values = [entry.value or b"" for entry in entries]
    system = list(engine.system_items())
    for _ in range(rng.choice((1, 1, 5))):
        if system and rng.random() < 0.5:
            name, value = rng.choice(system)
            engine.system_put(name, hostile.changed(rng, value, [value for _, value in system]))
        elif entries:
            entry = rng.choice(entries)
            name = hostile.changed(rng, entry.name, values) if rng.random() < 0.2 else entry.name
            value = hostile.changed(rng, entry.value or b"", values)
            engine.put(entry.digest, name[:65793], value, entry.space)
    engine.close()


async def corrupt_and_run(rng: random.Random, original: SimFiles, held: dict[bytes, bytes]) -> None:
    """Corrupt a copy of the directory, and run the node on it twice."""
    files, is_detectable = original.fork(), False
    if rng.random() < 0.5:
        is_detectable = corrupt_file(rng, files)
    else:
        corrupt_records(rng, files)
    cluster = Cluster(3, engine="log")
    for run_number in range(2):
        try:
            await cluster.open("n1", files=files)
        except (SadikError, OSError):
            assert not run_number, "what was opened once is refused"
            break
        if is_detectable:
            for key in KEYS:
                assert cluster.holds("n1", key) in (b"?", held[key]), key
        client = cluster.connect("n1")
        for key in KEYS:
            client.send(
                b"".join(
                    command(*words)
                    for words in (
                        (b"GET", key),
                        (b"HGETALL", b"h" + key),
                        (b"INCR", b"i" + key),
                        (b"ZRANGE", b"z" + key, b"0", b"-1"),
                        (b"SMEMBERS", b"s" + key),
                        (b"SET", b"new" + key, b"1"),
                    )
                )
            )
        client.send(command(b"SCAN", b"0") + command(b"DBSIZE") + command(b"INFO"))
        await client.wait(6 * len(KEYS) + 3)
        await cluster.pass_s(0.5)
        await cluster.running["n1"].server.stop(0)
        await cluster.stop("n1")
    await cluster.close()


def case(rng: random.Random) -> None:
    with no_logged_errors():
        run(corrupt_and_run(rng, *directory()))


@hostile.lengths
def test_corrupt_directory_is_refused_or_served(seconds: int, capsys: pytest.CaptureFixture[str]) -> None:
    # Each segment's memory map reserves address space for growth.
    hostile.run_cases(case, seconds, capsys, few=40, address_bytes_max=1 << 40)
