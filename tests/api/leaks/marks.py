"""Generates random buckets and user permissions, and finds the buckets' marker strings in any bytes."""

from __future__ import annotations

import base64
import random
from collections.abc import Iterator
from dataclasses import dataclass
from fnmatch import fnmatchcase

KINDS = [
    {},
    {"consistent": True},
    {"together": True},
    {"evict": True, "bytes_max": 1 << 24},
    {"n": 1},
    {"n": 2, "updates": "one"},
]
"""Bucket properties. The last two lose their quorum if a node stops, and cause a warning in a plan."""

Grants = dict[str, list[str]]
"""The patterns of ``read``, ``write`` and ``admin``."""


@dataclass(frozen=True)
class Bucket:
    """A bucket whose keys and values contain a marker. Its own name is a marker, too, unless it is a
    number."""

    name: str
    number: int
    properties: dict[str, object]

    def mark(self, age: int) -> str:
        """Each ``age`` has a new mark, because a user may still know what it has read earlier."""
        return f"MARK{self.number}AGE{age}Z"


def draw_buckets(rng: random.Random) -> list[Bucket]:
    """One bucket of each kind. The names share prefixes, and one is a prefix of another."""
    names = ["0", "1", "shop-first", "shop-first-too", "shed-second", "mill-third"]
    rng.shuffle(names)
    return [Bucket(name, number, kind) for number, (name, kind) in enumerate(zip(names, KINDS, strict=True))]


def may_read(grants: Grants, bucket: Bucket) -> bool:
    """The rule as the manual states it, independent of the product's permission check."""
    return any(fnmatchcase(bucket.name, pattern) for patterns in grants.values() for pattern in patterns)


def draw_grants(rng: random.Random, buckets: list[Bucket]) -> Grants:
    """The user administers one bucket and has random permissions on others; at least one stays unreadable."""
    patterns = [
        *(bucket.name for bucket in buckets),
        "s*",
        "sho*",
        "shop-first-*",
        "m*",
        "1*",
        "shop",
        "shed-seconds*",
    ]
    while True:
        grants = {level: rng.sample(patterns, rng.randint(0, 1)) for level in ("read", "write")}
        grants["admin"] = [rng.choice(buckets).name]
        if not all(may_read(grants, bucket) for bucket in buckets):
            return grants


def _forms(mark: str) -> Iterator[bytes]:
    """A mark as text, in hexadecimal, and in Base64 at each alignment."""
    raw = mark.encode()
    yield from (raw, raw.lower(), raw.hex().encode())
    for skipped in range(3):
        part = raw[skipped:]
        yield base64.b64encode(part[: len(part) // 3 * 3])


def has_mark(data: bytes, mark: str) -> bool:
    return any(form in data for form in _forms(mark))
