"""What does it cost to cut vector clocks, and what do dotted version vectors do instead?

Dynamo keeps at most ten pairs of (server, counter) with each version, and drops the oldest (section 4.4). An
older version that still has the dropped pair then looks concurrent, and a reader gets a false sibling. Here a
client reads and rewrites one key many times, so the key should always have one value. Nine of ten writes go
through one of its three primaries, and the others through a fallback. Every fourth write misses one primary.
Reads ask two, so they see the last write. Writes carry the whole clock, and nodes cut the clocks that they
store.

In a second test two clients write to one server in turn. Each passes the context of its own last write. A
clock of server ids shows that such a write is outdated, but not which values its client has seen. So no value
is ever replaced. Dotted version vectors give each value its own dot, and replace the right one.

The study uses the clock classes that Sadik ships. Nodes use the dotted ones, and prune the entries that no
replica needs any more. The study prunes none.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import reduce
from typing import Final, Protocol

from sadik.causality import VectorClock, VersionSet
from sadik.study.interface import Cell, Options, Plot, Random, Table, random_of
from sadik.study.intervals import ratio_of, share_of

SECONDS: Final = 5
REPLICAS: Final = 3
SERVERS: Final = (3, 5, 10, 12, 15, 20, 30, 60)
PAIRS_MAX: Final = {"vector clocks": 1 << 16, "vector clocks, 10 pairs": 10}
DOTTED: Final = "dotted version vectors"
WRITES: Final = 2000
"""The number of writes in each repetition."""
FALLBACK_SHARE: Final = 0.1
MISSES: Final = 0.25
TURNS: Final = 101

PLOTS: Final = (
    Plot(
        "Values that a reader gets; one is true",
        "servers",
        "siblings",
        by=("clocks",),
        y_label="values of a read",
    ),
    Plot("Metadata of the key on a node", "servers", "metadata_bytes", by=("clocks",)),
    Plot("Two clients that write in turn", "writes", "siblings", by=("clocks",), table="turns"),
)


def run(options: Options) -> Table:
    writes = options.trials(WRITES)
    work = [(writes, clocks, servers) for clocks in (*PAIRS_MAX, DOTTED) for servers in SERVERS]
    rows = []
    for (_, clocks, servers), runs in zip(work, options.repeat(_rewrite, work), strict=True):
        siblings, false, size = zip(*runs, strict=True)
        counts = [writes] * len(runs)
        rows.append(
            (clocks, servers, ratio_of(siblings, counts), share_of(false, counts), ratio_of(size, counts))
        )
    by_servers, dotted = _siblings_with_clocks(), _siblings_with_dots()
    turns: list[tuple[Cell, ...]] = [("vector clocks", *row) for row in enumerate(by_servers, 1)]
    turns += [(DOTTED, *row) for row in enumerate(dotted, 1)]
    return Table(
        ("clocks", "servers", "siblings", "false_siblings", "metadata_bytes"),
        rows,
        [
            f"After {TURNS} writes in turn by two clients, a vector clock of server ids has {by_servers[-1]} "
            f"siblings, dotted version vectors have {dotted[-1]}."
        ],
        {"turns": Table(("clocks", "writes", "siblings"), turns)},
    )


def _rewrite(seed: str, work: tuple[int, str, int]) -> tuple[int, int, float]:
    """Read and rewrite one key. Returns the sums of values read, reads with siblings, and bytes per node."""
    writes, clocks, servers = work
    rng = random_of(seed, servers)
    key: _ReplicatedKey = _DottedKey() if clocks == DOTTED else _ClockedKey(PAIRS_MAX[clocks])
    key.write(0, 1, range(REPLICAS))
    siblings = false = size = 0
    for now in range(2, writes + 2):
        found = key.read(rng.permutation(REPLICAS)[:2].tolist())
        siblings += found
        false += found > 1
        missed = int(rng.integers(REPLICAS)) if rng.random() < MISSES else None
        key.write(
            _draw_coordinator(servers, rng),
            now,
            [replica for replica in range(REPLICAS) if replica != missed],
        )
        size += key.metadata_bytes()
    return siblings, false, size / REPLICAS


def _draw_coordinator(servers: int, rng: Random) -> int:
    """Draw the server that coordinates the next write."""
    if servers > REPLICAS and rng.random() < FALLBACK_SHARE:
        return int(rng.integers(REPLICAS, servers))
    return int(rng.integers(REPLICAS))


class _ReplicatedKey(Protocol):
    """One key on its nodes, and the client that rewrites it."""

    def read(self, nodes: Sequence[int]) -> int:
        """Read from these nodes, and keep the context. Returns the number of values."""

    def write(self, server: int, now: int, nodes: Sequence[int]) -> None:
        """Write to these nodes with the context of the last read."""

    def metadata_bytes(self) -> int:
        """The size of the key's clocks at all nodes together."""


class _ClockedKey:
    """A key whose versions have a vector clock each, as in Dynamo 4.4."""

    def __init__(self, pairs_max: int) -> None:
        self._pairs_max = pairs_max
        self._replicas: list[list[VectorClock]] = [[] for _ in range(REPLICAS)]
        self._context = VectorClock()

    def read(self, nodes: Sequence[int]) -> int:
        found = _newest([clock for node in nodes for clock in self._replicas[node]])
        self._context = reduce(VectorClock.merge, found, VectorClock())
        return len(found)

    def write(self, server: int, now: int, nodes: Sequence[int]) -> None:
        clock = self._context.increment(server, now)
        for node in nodes:
            self._replicas[node] = [
                version.truncate(self._pairs_max) for version in _newest([*self._replicas[node], clock])
            ]

    def metadata_bytes(self) -> int:
        return sum(len(clock.encode()) for held in self._replicas for clock in held)


class _DottedKey:
    """A key with a version set at each node, as in Sadik."""

    def __init__(self) -> None:
        self._replicas = [VersionSet()] * REPLICAS
        self._read = VersionSet()

    def read(self, nodes: Sequence[int]) -> int:
        self._read = reduce(VersionSet.merge, [self._replicas[node] for node in nodes])
        return len(self._read.values)

    def write(self, server: int, now: int, nodes: Sequence[int]) -> None:
        written = self._read.event(actor=server, stamp=now)
        for node in nodes:
            self._replicas[node] = self._replicas[node].merge(written)

    def metadata_bytes(self) -> int:
        return sum(len(held.encoded) for held in self._replicas)


def _newest(clocks: list[VectorClock]) -> list[VectorClock]:
    """The distinct clocks that no other clock in the list descends from."""
    distinct = list(dict.fromkeys(clocks))
    return [clock for clock in distinct if not any(clock < other for other in distinct)]


def _siblings_with_clocks() -> list[int]:
    """The number of siblings after each write of two alternating clients, with a vector clock."""
    clock, siblings, found = VectorClock(), 0, []
    known = [clock, clock]
    for turn in range(TURNS):
        siblings = 1 if known[turn % 2].descends(clock) else siblings + 1
        known[turn % 2] = clock = clock.increment("server")
        found.append(siblings)
    return found


def _siblings_with_dots() -> list[int]:
    """The number of siblings after each write of two alternating clients, with a version set."""
    key, found = VersionSet(), []
    known = [key.context, key.context]
    for turn in range(TURNS):
        key = key.event(actor=1, stamp=turn + 1, covers=known[turn % 2])
        known[turn % 2] = key.context
        found.append(len(key.values))
    return found
