"""Quorums of a request: how many replies it needs, and from whom.

Quorums of sites are numbers below 0 here (``kernels.quorum``).
"""

from __future__ import annotations

from typing import NamedTuple

from sadik.kernels import quorum
from sadik.members.copies import count_of
from sadik.node.buckets.quorum_names import OF_SITES, Quorum
from sadik.node.buckets.registry import BucketProperties
from sadik.node.quorums.options import DEFAULT, RequestOptions


class QuorumSizes(NamedTuple):
    """Replies needed by a read and a write, and how many of them from primaries."""

    r: int
    w: int
    pr: int
    pw: int

    @property
    def write(self) -> int:
        """The fewest replicas that have an acknowledged write."""
        return max(self.w, self.pw, 1)

    def needs_write_back(self, n: int) -> bool:
        """True if reads must see every acknowledged write, although two read quorums may be disjoint."""
        if self.r == quorum.LOCAL:
            return n > 1 and self.w in (quorum.EACH, n)
        return 0 < 2 * self.r <= n and (self.w == quorum.EACH or n < self.r + self.w)


def quorum_sizes_of(properties: BucketProperties, options: RequestOptions | None, n: int) -> QuorumSizes:
    """The replies that a request on a bucket waits for; never more than the ``n`` replicas in effect.

    An option of the request comes first, then the bucket's property, then the majority of ``n``. While the
    bucket's N falls, its properties are those of the lower N. They do not count for the replicas of the
    higher one. An exact bucket always needs a majority of its primaries.
    """
    majority = n // 2 + 1
    if properties.consistent:
        return QuorumSizes(majority, majority, majority, majority)
    if n > count_of(properties.n):
        properties = BucketProperties(n=n, pr=properties.pr, pw=properties.pw)
    asked = options or DEFAULT
    pr = properties.pr if asked.pr is None else asked.pr
    pw = properties.pw if asked.pw is None else asked.pw
    r: Quorum = asked.r or properties.r or majority
    w: Quorum = asked.w or properties.w or majority
    return QuorumSizes(
        min(r, n) if isinstance(r, int) else OF_SITES[r],
        min(w, n) if isinstance(w, int) else OF_SITES[w],
        min(pr or 0, n),
        min(pw or 0, n),
    )
