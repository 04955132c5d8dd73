"""Options of one request, by RESP and HTTP alike: quorum sizes, deadline, time to live."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Any, Final

from sadik.errors import InvalidRequest
from sadik.node.buckets.quorum_names import Quorum

_NAMES = ("r", "w", "pr", "pw", "timeout_ms", "ttl_ms")
_BY_SITE: Final[dict[tuple[str, str], Quorum]] = {
    ("r", "local"): "local",
    ("r", "each"): "each",
    ("w", "local"): "local",
    ("w", "each"): "each",
}
_TTL_MS_MAX = 1 << 48
_QUORUM_CODES: Final[tuple[Any, ...]] = (None, "local", "each", *range(253))


@dataclass(frozen=True, slots=True)
class RequestOptions:
    """The options of a request. None stands for the bucket's property, and then for the default.

    Attributes:
        r, w: Replies needed by a read, acknowledgements needed by a write; or in which sites these must be
            (``names.py``).
        pr, pw: The number of these that must come from primaries.
        timeout_ms: Length of time after which the answer is "unknown".
        ttl_ms: Time to live of the value written.
    """

    r: Quorum | None = None
    w: Quorum | None = None
    pr: int | None = None
    pw: int | None = None
    timeout_ms: int | None = None
    ttl_ms: int | None = None

    def __post_init__(self) -> None:
        """Raise InvalidRequest for numbers out of range. Options also come from other nodes."""
        for number in (self.r, self.w, self.pr, self.pw, self.timeout_ms, self.ttl_ms):
            if isinstance(number, int) and not 0 <= number <= _TTL_MS_MAX:
                raise InvalidRequest(f"options must be 0 to {_TTL_MS_MAX}, not {number}")

    def over(self, others: RequestOptions) -> RequestOptions:
        """These options, with the quorums of ``others`` in the place of missing ones."""
        return replace(
            self,
            r=self.r or others.r,
            w=self.w or others.w,
            pr=self.pr or others.pr,
            pw=self.pw or others.pw,
        )

    def packed(self) -> bytes:
        """Encode R, W, PR and PW in four bytes, which are all 0 if the request names no quorum."""
        return bytes(map(_QUORUM_CODES.index, (self.r, self.w, self.pr, self.pw)))


def unpack_quorums(packed: bytes) -> RequestOptions:
    """The inverse of ``RequestOptions.packed``."""
    return RequestOptions(*[_QUORUM_CODES[code] for code in packed])


def parse_options(pairs: Iterable[tuple[str, str]]) -> RequestOptions:
    """Options from (name, text) pairs: numbers, or ``local`` and ``each`` for ``r`` and ``w``; in any case.

    Raises:
        InvalidRequest: An unknown or repeated name, or a number that is not positive or out of range.
    """
    found: dict[str, Any] = {}
    for name, text in pairs:
        # A client may send a name of megabytes, and no option has more than 40 characters.
        lower = name[:40].lower()
        if lower not in _NAMES:
            raise InvalidRequest(f"unknown option {name[:40]!r}; options are {', '.join(_NAMES)}")
        if lower in found:
            raise InvalidRequest(f"option {lower} is given twice")
        if (by_site := _BY_SITE.get((lower, text[:40].lower()))) is not None:
            found[lower] = by_site
            continue
        if not (text.isascii() and text.isdigit()) or len(text) > 15:
            others = ", local or each" if lower in ("r", "w") else ""
            raise InvalidRequest(f"option {lower} must be a positive whole number{others}, not {text[:40]!r}")
        number = int(text)
        if number < 1 or number > _TTL_MS_MAX:
            raise InvalidRequest(f"option {lower} must be 1 to {_TTL_MS_MAX}, not {number}")
        found[lower] = number
    return RequestOptions(**found)


DEFAULT = RequestOptions()
"""The options of a request that names none."""
ANY_ORDER = RequestOptions()
"""Default options for a batch whose operations on different keys need no order. Compared by identity."""
