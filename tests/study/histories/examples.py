"""Histories for tests, parsed from text or generated at random."""

from __future__ import annotations

from math import inf

from sadik.study.histories.accesses import Access


def from_text(text: str) -> list[Access]:
    """Parse sequential steps such as ``a w x 1; b r x 1``: client, kind, key and value. ``@2-9`` sets the
    times."""
    accesses = []
    for number, step in enumerate(text.split(";")):
        words, _, times = step.partition("@")
        client, kind, key, *values = words.split()
        start, end = map(float, times.split("-")) if times else (10 * number, 10 * number + 1)
        seen = tuple(value.encode() for value in values)
        fields = ("read", start, end, None, seen) if kind == "r" else ("write", start, end, seen[0])
        accesses.append(Access(number, client, key.encode(), *fields))
    return accesses


def drawn(rng, count: int, *, distinct: bool = True, keys: bytes = b"x") -> list[Access]:
    """Times are small whole numbers, so that many are equal."""
    accesses = []
    for number in range(count):
        start = rng.randrange(2 * count)
        kind = rng.choice(["read", "write"] if distinct else ["read", "read", "write", "cas", "append"])
        end = inf if kind != "read" and rng.random() < 0.1 else start + rng.randrange(1, 5)
        value = None if kind == "read" else b"%d" % (number if distinct else rng.randrange(2))
        accesses.append(Access(number, rng.choice("ab"), bytes([rng.choice(keys)]), kind, start, end, value))
    for access in accesses:
        if access.kind in ("read", "cas"):
            begun = [other for other in accesses if other.key == access.key and other.start <= access.end]
            access.seen = rng.choice([(), *((other.value,) for other in begun if other.value)])
    return accesses
