"""A data directory whose files say something else than they should, behind right checksums or wrong ones.

The node refuses it and says why, or opens it: then each key gives what it held or an error, and the node
works, today and after the next start. What only checksums could have told is read like the rest, and breaks
nothing.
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
    """What one of three nodes leaves that has all kinds of data, hints, a bucket and members; and the version
    sets of ``KEYS`` in it.
    """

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


def rechecked(path: str, data: bytes) -> bytes:
    """A file's bytes with the checksums that they should have, as far as what they say can be followed."""
    made = bytearray(data)

    def seal(start: int, stop: int) -> None:
        if stop + _U32.size <= len(made):
            _U32.pack_into(made, stop, segment.crc32c(bytes(made[start:stop])))

    if path.endswith(MANIFEST_FILE):
        half = len(made) // 2
        for start in (0, half):
            length = int.from_bytes(made[start + 16 : start + 24], "little")
            if length < half:
                seal(start, start + length)
    elif path.endswith(".keydir"):
        made[88:92] = _U32.pack(segment.crc32c(bytes(made[96:])))
        seal(0, 92)
    elif path.endswith(".segment"):
        for start in (0, HEADER_BYTES):
            seal(start, start + HEADER_BYTES - _U32.size)
        _reseal_records(made)
    return bytes(made)


def _reseal_records(made: bytearray) -> None:
    salt, at = bytes(made[16:32]), DATA_START
    while at + RECORD <= len(made):
        head = bytes(made[at : at + RECORD])
        length = int.from_bytes(head[12:16], "little") + int.from_bytes(head[44:47], "little")
        body = bytes(made[at + RECORD : at + RECORD + length])
        head = salt[12:] + head[4:8] + _U32.pack(segment.crc32c(body)) + head[12:]
        head = head[:4] + _U32.pack(segment.crc32c(salt + at.to_bytes(8, "little") + head[8:])) + head[8:]
        made[at : at + RECORD] = head
        at += RECORD + length


def test_checksums_that_are_right_stay_as_they_are() -> None:
    """Else nothing behind them would be reached."""
    files, _ = directory()
    for path in files.paths():
        assert rechecked(path, files.content(path)) == files.content(path), path


def spoil_file(rng: random.Random, files: SimFiles) -> bool:
    """Change a file; returns whether its checksums still tell."""
    paths = [path for path in files.paths() if files.content(path)]
    path = rng.choice(paths)
    data = files.content(path)
    changed = hostile.changed(rng, data, [files.content(path) for path in paths])
    tells = rng.random() < 0.3 and path.endswith(".segment")
    if not tells:
        changed = rechecked(path, changed)
    file = files.open(path, write=True)
    file.truncate(0)
    file.write_at(changed, 0)
    file.sync()
    file.close()
    return tells


def spoil_records(rng: random.Random, files: SimFiles) -> None:
    """Have the log's engine write other bytes for some records and values of the node."""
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


async def live_with_it(rng: random.Random, original: SimFiles, held: dict[bytes, bytes]) -> None:
    """Two lives of the node."""
    files, tells = original.fork(), False
    if rng.random() < 0.5:
        tells = spoil_file(rng, files)
    else:
        spoil_records(rng, files)
    one = Cluster(3, engine="log")
    for life in range(2):
        try:
            await one.open("n1", files=files)
        except (SadikError, OSError):
            assert not life, "what was opened once is refused"
            break
        if tells:
            for key in KEYS:
                assert one.holds("n1", key) in (b"?", held[key]), key
        client = one.connect("n1")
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
        await one.pass_s(0.5)
        await one.lives["n1"].server.stop(0)
        await one.stop("n1")
    await one.close()


def case(rng: random.Random) -> None:
    with no_logged_errors():
        run(live_with_it(rng, *directory()))


@hostile.lengths
def test_nonsense_in_a_directory_is_refused_or_served(
    seconds: int, capsys: pytest.CaptureFixture[str]
) -> None:
    # Each segment has a map with room to grow.
    hostile.run_cases(case, seconds, capsys, few=40, address_bytes_max=1 << 40)
