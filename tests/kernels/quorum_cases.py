"""Views and batches for the quorum kernel, and a comparison with its reference kernel."""

from __future__ import annotations

import struct
from itertools import chain
from typing import Any, NamedTuple

from sadik.kernels.native import batch as columns
from sadik.kernels.native import quorum as native
from sadik.kernels.reference import quorum as reference
from tests.kernels.batch_cases import batch_class, int32, int64

NO_NODE = 0xFFFF
NODES = 6
PARTITION_BITS = 2


class View(NamedTuple):
    """The rows of a routing table: for each partition its primaries, the nodes that are contacted, and its
    coordinator. During rebalancing, ``following`` has the next replicas."""

    n: int
    primaries: list[list[int]]
    reachable: list[list[int]]
    coordinators: list[int]
    following: View | None = None
    sites: tuple[int, ...] = ()
    local: tuple[int, ...] = ()
    """The voters and the size of each local quorum, optionally also for reads and for the next replicas."""

    def table(self, twin: Any, me: int) -> Any:
        rows = ([*chain(*self.primaries)], [*chain(*self.reachable)], self.coordinators)
        parts: list[Any] = [_uint16(row) for row in rows]
        if (then := self.following) is not None:
            parts += [then.n, _uint16([*chain(*then.primaries)]), _uint16([*chain(*then.reachable)])]
        sites = {"sites": bytes(self.sites)} if self.sites else {}
        if self.local:
            sites |= {"local": _uint16([*self.local[:8]]), "next_local": _uint16([*self.local[-8:]])}
        if len(self.local) > 16:
            sites["read_local"] = _uint16([*self.local[8:16]])
        return twin.Table(self.n, me, NODES, PARTITION_BITS, *parts, **sites)

    def pairs(self, partition: int) -> list[tuple[int, int]]:
        """Pair each primary of a partition with the node that is contacted for it."""
        return list(zip(self.primaries[partition], self.reachable[partition], strict=True))


def _uint16(row: list[int]) -> bytes:
    return struct.pack(f"={len(row)}H", *row)


class Case(NamedTuple):
    """A batch and how it is run."""

    partitions: list[int]
    kinds: list[int]
    stops: list[int]
    quorums: tuple[int, int, int, int]
    refused: set[int]
    next_quorums: tuple[int, int] = (0, 0)


def batch_of(twin: Any, case: Case) -> Any:
    batch = batch_class(twin)()
    for kind in case.kinds:
        batch.append(kind, b"\1b\0\1k")
    digests = [
        bytes([partition << 8 - PARTITION_BITS]) + bytes([i] * 15)
        for i, partition in enumerate(case.partitions)
    ]
    batch.digests[: 16 * batch.count] = b"".join(digests)
    batch.link()
    return batch


def run_local_replica(batch: Any, refused: set[int]) -> None:
    """Simulate the local replica between ``route`` and ``ask``: store a set for each write not refused."""
    offsets = [0]
    for i in range(batch.count):
        done = i not in refused and batch.routing[i] == columns.HERE
        if i in refused and batch.routing[i] == columns.HERE:
            batch.status[i] = columns.LIMIT if batch.kinds[i] else columns.AGAIN
        offsets.append(offsets[-1] + (batch.kinds[i] and done))
    batch.sets[:] = b"s" * offsets[-1]
    batch.set_offsets[:] = int64(offsets)


def started(
    twin: Any, view: View, case: Case, me: int, source: int, are_updates: bool = False
) -> tuple[Any, Any, int]:
    """Route a batch and run its local part. Return the batch, its tally and the result of ``route``."""
    batch = batch_of(twin, case)
    tally = twin.Tally(batch, case.stops)
    table = view.table(twin, me)
    routed = tally.route(0, batch.count, table, *case.quorums, source, are_updates, *case.next_quorums)
    run_local_replica(batch, case.refused)
    return batch, tally, routed


def check_kernels_count_alike(view, case, sites, by_site, me, source, are_updates, pending, rng):
    """Run one batch on the native and the reference kernel, and compare them after each answer."""
    local = [
        number for _ in range(rng.choice((0, 8, 12))) for number in (rng.getrandbits(6), rng.randint(1, 2))
    ]
    view = view._replace(sites=sites, local=tuple(local))
    (r, w, *others), (next_w, next_pw) = case.quorums, case.next_quorums
    case = case._replace(
        quorums=(by_site[0] or r, by_site[1] or w, *others), next_quorums=(by_site[2] or next_w, next_pw)
    )
    batches, tallies, routed = zip(
        *(started(twin, view, case, me, source, are_updates) for twin in (native, reference)), strict=True
    )
    shares = [tally.ask(pending) for tally in tallies]
    assert (shares[0], routed[0]) == (shares[1], routed[1])
    assert tallies[0].take() == tallies[1].take()
    rng.shuffle(shares[0])
    for what, _, _, sets, index in shares[0]:
        if what == native.MISSING:
            continue
        good = bytes(rng.random() < 0.7 for _ in range(len(index) // 4))
        if what == native.FORWARD:
            results = [tally.finish(index) for tally in tallies]
        else:
            results = [tally.settle(index, sets, good) for tally in tallies]
        assert results[0] == results[1]
        for batch, tally in zip(batches, tallies, strict=True):
            numbers = (tally.missed, tally.reads, tally.writes, tally.waiting)
            lacking = [tally.lacking(i) for i in range(batch.count)]
            marks = tally.undecided(int32(range(batch.count)))
            seen = (numbers, lacking, marks, bytes(batch.status), bytes(batch.routing))
            if tally is tallies[0]:
                first = seen
        assert seen == first
