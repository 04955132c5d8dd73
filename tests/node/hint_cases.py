"""Shared helpers for the tests of hints: keys, version sets, and hint stores on any engine."""

from __future__ import annotations

from collections.abc import Sequence

from sadik.ids import NodeId
from sadik.kernels import digest, versions
from sadik.node.data.items import Item
from sadik.node.repair.hints.records import Hint
from sadik.node.repair.hints.store import HintStore
from sadik.sim.runtime.files import SimFiles
from sadik.sim.runtime.outside import SeededEntropy
from sadik.storage.engine import Engine
from sadik.storage.log_engine import LogEngine
from tests.clocks import HandClock

AGE_MS = 3 * 3600 * 1000
B, C = NodeId("b"), NodeId("c")


def open_log(files: SimFiles, wall: HandClock, seed: int = 1, *, segment_bytes: int = 1 << 20) -> LogEngine:
    """A log engine on a simulated disk."""
    return LogEngine.open(
        "/hints",
        files=files,
        clock=wall,
        entropy=SeededEntropy(seed),
        partitions=1024,
        segment_bytes_max=segment_bytes,
        reserve_bytes=0,
    )


def store_on(engine: Engine, wall: HandClock, *, bytes_max: int = 1 << 30) -> HintStore:
    return HintStore(engine, wall, bytes_max=bytes_max, age_ms=AGE_MS)


def name_of(number: int) -> bytes:
    return digest.address_name(b"default", b"key:%d" % number)


def key_of(number: int) -> bytes:
    return digest.digest(name_of(number))


def set_of(number: int, *, actor: int = 1, timestamp: int = 1) -> bytes:
    """A version set of one value; sets of several actors are siblings."""
    payload = b"value %d of %d" % (number, actor)
    return versions.event(b"", (), actor, timestamp, payload=payload)


def item_of(number: int, *, actor: int = 1, timestamp: int = 1) -> Item:
    return key_of(number), name_of(number), set_of(number, actor=actor, timestamp=timestamp)


def add_keys(store: HintStore, owner: NodeId, numbers: Sequence[int]) -> int:
    """Add key-only hints as the coordinator does, with names that are slices of the clients' input."""
    names = [name_of(number) for number in numbers]
    starts, at = [], 3
    for name in names:
        starts.append(at)
        at += len(name) + 2
    arena = b"///" + b"".join(name + b"\r\n" for name in names)
    return store.add_keys(
        owner,
        len(numbers),
        b"".join(key_of(number) for number in numbers),
        arena,
        b"".join(start.to_bytes(8, "little") for start in starts),
        b"".join(len(name).to_bytes(8, "little") for name in names),
    )


def take_all(store: HintStore, owner: NodeId, *, page: int = 3) -> list[Hint]:
    """Page through all hints for one target."""
    hints: list[Hint] = []
    after: bytes | None = b""
    while after is not None:
        found = store.take(owner, after, page, 1 << 30)
        hints += found.hints
        after = found.after
    return hints


def balance(store: HintStore) -> int:
    """The number of hints that are unaccounted for, which must be zero."""
    totals = store.statistics()
    return totals.stored - totals.delivered - totals.expired - totals.dropped - totals.present
