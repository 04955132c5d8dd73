"""Generates keys of every kind in any order, with lengths and numbers around each boundary of an encoding."""

from __future__ import annotations

import random
from collections.abc import Iterable
from dataclasses import dataclass

from sadik.rdb import (
    EntryId,
    RdbConsumer,
    RdbGroup,
    RdbHash,
    RdbKey,
    RdbList,
    RdbPending,
    RdbSet,
    RdbSortedSet,
    RdbStream,
    RdbValue,
)
from tests.rdb.samples import LATER_MS


def around(steps: Iterable[int]) -> list[int]:
    return sorted({step + distance for step in steps for distance in (-2, -1, 0, 1) if step + distance >= 0})


# Compression begins above 20 bytes. A listpack's item has a head of 2 or 5 bytes, which counts in its size.
LENGTHS = around([0, 21, 1 << 6, (1 << 7) - 2, 1 << 7, 254, 1 << 12, 1 << 13, (1 << 14) - 5, 1 << 14])
HUGE_LENGTHS = [*around([1 << 16]), (1 << 21) - 6]
COUNTS = [count for count in around([2, 1 << 6, 100, 1 << 7, 1 << 9, 1 << 10]) if count]
NUMBERS = around([0, 13, *(1 << bits for bits in (6, 7, 8, 12, 14, 15, 16, 23, 31, 32, 63))])
SCORES = [0.0, 1.0, -2.5, 0.1, 2.0**53, -(2.0**63), 1e300, 1e-300, float("inf"), float("-inf")]
_ID_MAX = (1 << 64) - 1


@dataclass
class KeySource:
    """Draws the keys that a Redis of some version can hold."""

    rng: random.Random
    version: tuple[int, int]

    def keys(self, count: int) -> list[RdbKey]:
        """Each kind comes at least once, if ``count`` allows it. A database may come several times."""
        kinds = [self.text, self.list, self.set, self.sorted_set, self.hash, self.stream, self.stream]
        drawn = [*kinds, *self.rng.choices(kinds, k=count)][:count]
        self.rng.shuffle(drawn)
        return [
            RdbKey(self.rng.choice([0, 0, 1, 15]), name, kind(), self.rng.choice([None, self.time()]))
            for name, kind in zip(self.names(count), drawn, strict=True)
        ]

    def time(self) -> int:
        return LATER_MS + self.rng.choice([number for number in NUMBERS if number < 1 << 40])

    def text(self, long_share: float = 1.0) -> bytes:
        """Random bytes, bytes that compress well, a number, or a text that only looks like a number."""
        rng = self.rng
        if rng.random() < 0.3:
            return rng.choice([b"%d", b"%d", b"-%d", b"0%d", b"+%d", b"%d.0"]) % rng.choice(NUMBERS)
        length = rng.choice(LENGTHS) if rng.random() < long_share else rng.randrange(8)
        return rng.choice([rng.randbytes(length), b"z" * length])

    def texts(self, count: int) -> list[bytes]:
        long_share = self.rng.choice([0, 3 / count])
        return [self.text(long_share) for _ in range(count)]

    def names(self, count: int) -> list[bytes]:
        """Texts that differ from each other."""
        found = dict.fromkeys(self.texts(count))
        while len(found) < count:
            found[self.rng.randbytes(4)] = None
        return list(found)

    def count(self) -> int:
        return self.rng.choice(COUNTS) if self.rng.random() < 0.2 else self.rng.randint(1, 5)

    def list(self) -> RdbValue:
        return RdbList(self.texts(self.count()))

    def set(self) -> RdbValue:
        if self.rng.random() < 0.3:
            return RdbSet([b"%d" % number for number in self.rng.sample(NUMBERS, self.rng.randint(1, 4))])
        return RdbSet(self.names(self.count()))

    def sorted_set(self) -> RdbValue:
        return RdbSortedSet({name: self.rng.choice(SCORES) for name in self.names(self.count())})

    def hash(self) -> RdbValue:
        names = self.names(self.count())
        expiring = self.rng.choice([0, 1, len(names)]) if self.version >= (7, 4) else 0
        expiries = {name: self.time() for name in self.rng.sample(names, expiring)}
        return RdbHash(dict(zip(names, self.texts(len(names)), strict=True)), expiries)

    def ids(self, count: int) -> list[EntryId]:
        """Rising ids. The differences between them have all widths, and those of sequences both signs."""
        parts = [*NUMBERS, _ID_MAX]
        found = {(self.rng.choice(parts), self.rng.choice(parts)) for _ in range(count)}
        start_ms = self.rng.choice(NUMBERS) + 1
        return sorted(found - {(0, 0)} if count < 9 else [(start_ms + n // 3, n % 3) for n in range(count)])

    def stream(self) -> RdbValue:
        rng = self.rng
        ids = self.ids(rng.choice([0, *[self.count()] * 5]))
        usual = self.texts(rng.choice([1, 2, 3, 124, 125]) if len(ids) < 9 else 1)
        entries = []
        for entry_id in ids:
            names = usual if rng.random() < 0.7 else self.texts(rng.randint(1, 3))
            long_share = 2 / len(ids) / len(names)
            entries.append((entry_id, [word for name in names for word in (name, self.text(long_share))]))
        stream = RdbStream(entries, ids[-1] if ids else (0, 0), len(entries))
        if self.version >= (7, 0) and ids and rng.random() < 0.5:
            stream.max_deleted_id, _ = entries.pop(rng.randrange(len(entries)))
        stream.groups = [self.group(name, stream) for name in sorted(self.names(3)[: rng.randrange(4)])]
        return stream

    def group(self, name: bytes, stream: RdbStream) -> RdbGroup:
        """A group that has read all entries."""
        rng, consumers = self.rng, []
        for consumer in sorted(self.names(rng.randint(1, 3))):
            seen_at_ms = rng.randrange(1 << 40)
            is_apart = self.version >= (7, 2) and rng.random() < 0.3
            consumers.append(
                RdbConsumer(consumer, seen_at_ms, rng.choice([-1, 5]) if is_apart else seen_at_ms)
            )
        pending = [
            RdbPending(entry_id, rng.choice(consumers).name, rng.randrange(1 << 40), rng.choice(NUMBERS[:-4]))
            for entry_id, _ in stream.entries
            if rng.random() < 0.5
        ]
        return RdbGroup(name, stream.last_id, stream.entries_added, consumers, pending)


def keys_with(text: bytes) -> list[RdbKey]:
    """Keys that contain ``text`` in every position that takes a string."""
    entries = [((1, 0), [b"f", text]), ((2, 0), [text, b"v", b"g", b"w"]), ((3, 0), [b"f", b"last"])]
    group = RdbGroup(text, (3, 0), 3, [RdbConsumer(text, 7, 7)], [RdbPending((2, 0), text, 7, 1)])
    values = [
        text,
        RdbList([b"first", text, b"last"]),
        RdbSet([text]),
        RdbSortedSet({text: 1.0}),
        RdbHash({text: text}),
        RdbStream(entries, (3, 0), 3, groups=[group]),
        RdbStream(entries[1:], (3, 0), 2),
    ]
    return [RdbKey(number, text, value) for number, value in enumerate(values)]
