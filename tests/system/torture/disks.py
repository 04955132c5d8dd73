"""Reads and damages the data directories of nodes from outside."""

from __future__ import annotations

import random
import shutil
import tempfile
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

from sadik.errors import SadikError
from sadik.kernels import digest
from sadik.node.buckets.registry import BucketRegistry
from sadik.sim.history import StoredSet
from sadik.sim.nodes.cluster import above
from sadik.sim.nodes.witness import address_of
from sadik.storage import LogEngine
from tests.system.cluster_harness import ClusterNode

BUCKET = b"0"
_LAST = b"\xff" * 16
_TRIES = 5


def held(node: ClusterNode, keys: Collection[bytes]) -> list[StoredSet]:
    """The version sets of some keys, read from a copy of a node's log. The node may be running.

    Raises:
        SadikError, OSError: The copy cannot be opened as a log.
    """
    for attempt in range(_TRIES):
        with tempfile.TemporaryDirectory(dir=node.directory.parent) as temporary:
            try:
                copy = Path(temporary) / "log"
                shutil.copytree(node.directory / "log", copy)
                return _scan(copy, keys)
            except (SadikError, OSError, shutil.Error):
                # A running node may remove a file during the copy.
                if not node.running or attempt == _TRIES - 1:
                    raise
    raise AssertionError


def _scan(directory: Path, keys: Collection[bytes]) -> list[StoredSet]:
    # Slots change the first two bytes of a digest.
    key_by_digest = {digest.address_digest(BUCKET, key)[2:]: key for key in keys}
    engine = LogEngine.open(str(directory))
    try:
        bucket = BucketRegistry(engine).get(BUCKET)
        found: dict[bytes, StoredSet] = {}
        after = b""
        while page := engine.scan(after, _LAST, 1000):
            after = page[-1].digest
            for entry in page:
                key = key_by_digest.get(bytes(entry.digest[2:]))
                if key is None or entry.space != bucket.space:
                    continue
                if entry.value is not None and address_of(bytes(entry.name)) != (BUCKET, key):
                    raise AssertionError(f"{bytes(entry.name)!r} lies where {key!r} belongs")
                value = None if entry.value is None else above(bucket.flushed_at, bytes(entry.value))
                if value != b"":
                    found[key] = StoredSet.decode(key, value)
        return [found[key] for key in sorted(found)]
    finally:
        engine.close()


def differences(
    sets: Mapping[str, Iterable[StoredSet]], owners: Mapping[bytes, tuple[str, ...]], now_ms: float
) -> list[bytes]:
    """Keys that differ between their primaries. Expired values are ignored; each node drops them
    separately."""
    by_node = {node: {stored.key: stored for stored in node_sets} for node, node_sets in sets.items()}
    return [
        key
        for key, primaries in owners.items()
        if len({_lasting(by_node[node].get(key), now_ms) for node in primaries}) > 1
    ]


def _lasting(stored: StoredSet | None, now_ms: float) -> tuple[object, ...]:
    if stored is None:
        return ()
    lasting = stored.lasting(now_ms)
    return (stored.readable, *lasting) if lasting or not stored.readable else ()


def flip(directory: Path, rng: random.Random) -> str | None:
    """Flip one or three bits in one segment of a closed data directory. Returns the file, or None if all
    segments are empty."""
    return _damage(directory, "*.segment", rng, rng.choice((1, 1, 3)))


def spoil_derived(directory: Path, rng: random.Random) -> str | None:
    """Damage or remove one derived file, which the node can rebuild. Returns the file, or None."""
    return _damage(directory, "*.keydir", rng, rng.choice((0, 1)))


def _damage(directory: Path, pattern: str, rng: random.Random, flips: int) -> str | None:
    paths = sorted(path for path in directory.rglob(pattern) if path.stat().st_size)
    if not paths:
        return None
    path = rng.choice(paths)
    if not flips:
        path.unlink()
    else:
        content = bytearray(path.read_bytes())
        for _ in range(flips):
            content[rng.randrange(len(content))] ^= 1 << rng.randrange(8)
        path.write_bytes(content)
    return str(path.relative_to(directory))
