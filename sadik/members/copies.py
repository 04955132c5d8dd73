"""``Copies``, a bucket's replication factor N: either one number, or a number for each site.

A site is a zone of nodes. Copies by site are text such as ``ams=2,fra=2,nyc=1``. The sites are sorted, so
that equal copies have the same text in properties, in messages, and as keys of Merkle trees.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Final, TypeAlias

import numpy as np
import numpy.typing as npt

from sadik.errors import InvalidRequest

COPIES_MAX: Final = 16
"""The most replicas of a key. Kernels count the answers to an operation in one byte."""

Copies: TypeAlias = int | str
Order: TypeAlias = npt.NDArray[np.uint16]


def by_site(counts: Mapping[str, int]) -> str:
    """Format a mapping from sites to counts as text, such as ``ams=2,fra=1``."""
    return ",".join(f"{site}={counts[site]}" for site in sorted(counts))


@lru_cache(maxsize=1024)
def sites_of(copies: str) -> dict[str, int]:
    """The number of copies in each site. The result is cached, and must not be changed.

    Raises:
        InvalidRequest: Not the text that ``by_site`` gives for some sites with at least one copy each.
    """
    counts: dict[str, int] = {}
    for part in copies.split(","):
        site, _, number = part.partition("=")
        if not (site and number.isascii() and number.isdigit()) or site in counts or not int(number[:4]):
            raise InvalidRequest(
                f"invalid per-site replica counts {copies[:80]!r}: expected a list such as ams=2,fra=1"
            )
        counts[site] = int(number[:4])
    if by_site(counts) != copies:
        raise InvalidRequest(
            f"invalid per-site replica counts {copies[:80]!r}: expected {by_site(counts)[:80]!r}"
        )
    return counts


def count_of(copies: Copies) -> int:
    """The total number of a key's replicas."""
    return copies if isinstance(copies, int) else sum(sites_of(copies).values())


def is_within(copies: Copies, others: Copies) -> bool:
    """Whether the replicas for ``copies`` are a subset of those for ``others``."""
    return copies == others or (isinstance(copies, int) and isinstance(others, int) and copies < others)


def in_order(copies: Copies) -> tuple[int, str]:
    """Sort key for copies: numbers first, then copies by site."""
    return count_of(copies), "" if isinstance(copies, int) else copies


def check_copies(copies: Copies) -> None:
    """Raise ``InvalidRequest`` for a number out of range, and for text that is not copies by site."""
    if not 1 <= count_of(copies) <= COPIES_MAX:
        raise InvalidRequest(f"n must be 1 to {COPIES_MAX}, not {count_of(copies)}")
