"""Quorum sizes: how many replies a request needs (R, W), and how many from primaries (PR, PW).

The site quorums ``local`` and ``each`` are negative numbers here (``quorum.LOCAL`` and ``quorum.EACH``).
"""

from __future__ import annotations

from typing import NamedTuple

from sadik.kernels import quorum
from sadik.members.copies import count_of
from sadik.node.buckets.quorum_names import SITE_QUORUMS, Quorum
from sadik.node.buckets.registry import BucketProperties
from sadik.node.quorums.options import DEFAULT, RequestOptions


class QuorumSizes(NamedTuple):
    """Replies needed by a read and a write, and how many of them from primaries."""

    r: int
    w: int
    pr: int
    pw: int

    @property
    def is_site_read(self) -> bool:
        """R is ``local`` or ``each``, and not a number of replies."""
        return self.r < 0

    @property
    def is_site_write(self) -> bool:
        return self.w < 0

    @property
    def acknowledged_min(self) -> int:
        """A lower bound on the replicas that have an acknowledged write. A site quorum counts as only 1."""
        return max(self.w, self.pw, 1)

    def needs_write_back(self, n: int) -> bool:
        """Return True if a read must write its result back, so that later reads cannot return older data.

        That is so if reads see every acknowledged write, although two read quorums may be disjoint, as with
        R=1 and W=N. One read could then return a write in flight, and a later read miss it. PR and PW
        do not count, because the guarantee is stated for R + W > N (``docs/consistency.md``).
        """
        # The local quorums of two sites are disjoint, and see a write only if it has reached every site.
        if self.r == quorum.LOCAL:
            return n > 1 and self.w in (quorum.EACH, n)
        # Two read quorums can be disjoint only if R is at most half of N. The codes are negative, so the
        # comparisons are false for R=`EACH`, whose quorums intersect, and for W=`LOCAL`.
        return 0 < 2 * self.r <= n and (self.w == quorum.EACH or n < self.r + self.w)


def quorum_sizes_of(properties: BucketProperties, options: RequestOptions | None, n: int) -> QuorumSizes:
    """Resolve the quorum sizes of a request, capped at the ``n`` replicas in effect.

    The request's option takes precedence, then the bucket's property, then a majority of ``n``. While the
    bucket's N is being lowered, its R and W belong to the lower N, so they are ignored for the replicas of
    the higher N. A strongly consistent bucket always needs a majority of its primaries.
    """
    majority = n // 2 + 1
    if properties.consistent:
        return QuorumSizes(majority, majority, majority, majority)
    # ``n`` exceeds the bucket's property only while its N is being lowered.
    if n > count_of(properties.n):
        properties = BucketProperties(n=n, pr=properties.pr, pw=properties.pw)
    requested = options or DEFAULT
    pr = properties.pr if requested.pr is None else requested.pr
    pw = properties.pw if requested.pw is None else requested.pw
    r: Quorum = requested.r or properties.r or majority
    w: Quorum = requested.w or properties.w or majority
    return QuorumSizes(
        min(r, n) if isinstance(r, int) else SITE_QUORUMS[r],
        min(w, n) if isinstance(w, int) else SITE_QUORUMS[w],
        min(pr or 0, n),
        min(pw or 0, n),
    )
