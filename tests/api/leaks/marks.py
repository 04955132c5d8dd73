"""Draws buckets and a user's rights, and finds the marks of buckets in any bytes."""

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
"""The properties of buckets. The last two lose a quorum by a stop, and get a warning in a plan."""

Grants = dict[str, list[str]]
"""The patterns of ``read``, ``write`` and ``admin``."""


@dataclass(frozen=True)
class Bucket:
    """A bucket whose names and values have a mark. Its own name is a mark, too, unless it is a number."""

    name: str
    number: int
    properties: dict[str, object]

    def mark(self, age: int) -> str:
        """Each ``age`` has a new mark, because a user may still know what it has read earlier."""
        return f"MARK{self.number}AGE{age}Z"


def draw_buckets(rng: random.Random) -> list[Bucket]:
    """Each kind once. Names begin alike, and one is the beginning of another."""
    names = ["0", "1", "shop-first", "shop-first-too", "shed-second", "mill-third"]
    rng.shuffle(names)
    return [Bucket(name, number, kind) for number, (name, kind) in enumerate(zip(names, KINDS, strict=True))]


def may_read(grants: Grants, bucket: Bucket) -> bool:
    """The rule of the manual, without the code that decides."""
    return any(fnmatchcase(bucket.name, pattern) for patterns in grants.values() for pattern in patterns)


def draw_grants(rng: random.Random, buckets: list[Bucket]) -> Grants:
    """The user administers one bucket, and may have any rights on others. Some bucket stays closed."""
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
