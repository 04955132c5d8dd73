"""Per-request options, shared by RESP and HTTP: quorum sizes, timeout and TTL."""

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
_OPTION_MAX = 1 << 48
_QUORUM_CODES: Final[tuple[Any, ...]] = (None, "local", "each", *range(253))
"""The quorum that each byte value stands for in ``RequestOptions.packed``. This is sent between nodes."""


@dataclass(frozen=True, slots=True)
class RequestOptions:
    """The options of a request. None selects the bucket's property, or else the default.

    Attributes:
        r, w: The replies that a read needs, and the acknowledgements that a write needs. Each is a number, or
            a site quorum: ``local`` or ``each`` (``buckets/quorum_names.py``).
        pr, pw: How many of these must come from primaries.
        timeout_ms: The time after which the request fails. The outcome of a write is then unknown.
        ttl_ms: The TTL of the written value.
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
            if isinstance(number, int) and not 0 <= number <= _OPTION_MAX:
                raise InvalidRequest(f"option value out of range: expected 0 to {_OPTION_MAX}, got {number}")

    def over(self, defaults: RequestOptions) -> RequestOptions:
        """Return these options, with each quorum that is unset or 0 taken from ``defaults``."""
        return replace(
            self,
            r=self.r or defaults.r,
            w=self.w or defaults.w,
            pr=self.pr or defaults.pr,
            pw=self.pw or defaults.pw,
        )

    def packed(self) -> bytes:
        """Encode R, W, PR and PW in four bytes, which are all 0 if the request names no quorum.

        Each must fit a byte. ``Routing.check_options`` has rejected any quorum above N before this is called.
        """
        return bytes(map(_QUORUM_CODES.index, (self.r, self.w, self.pr, self.pw)))


def unpack_quorums(packed: bytes) -> RequestOptions:
    """The inverse of ``RequestOptions.packed``."""
    return RequestOptions(*[_QUORUM_CODES[code] for code in packed])


def parse_options(pairs: Iterable[tuple[str, str]]) -> RequestOptions:
    """Parse (name, text) pairs, ignoring case. Values are numbers; ``r`` and ``w`` also take site quorums.

    Raises:
        InvalidRequest: An unknown or repeated name, or a number that is not positive or out of range.
    """
    values: dict[str, Any] = {}
    for name, text in pairs:
        # Truncate first: a client may send a name of megabytes, and no option has over 40 characters.
        lower = name[:40].lower()
        if lower not in _NAMES:
            raise InvalidRequest(f"unknown option {name[:40]!r}; available: {', '.join(_NAMES)}")
        if lower in values:
            raise InvalidRequest(f"option {lower} is given twice")
        if (by_site := _BY_SITE.get((lower, text[:40].lower()))) is not None:
            values[lower] = by_site
            continue
        if not (text.isascii() and text.isdigit()) or len(text) > 15:
            others = ", local or each" if lower in ("r", "w") else ""
            raise InvalidRequest(f"option {lower} must be a positive whole number{others}, not {text[:40]!r}")
        number = int(text)
        if number < 1 or number > _OPTION_MAX:
            raise InvalidRequest(f"option {lower} must be 1 to {_OPTION_MAX}, not {number}")
        values[lower] = number
    return RequestOptions(**values)


DEFAULT = RequestOptions()
"""The options of a request that specifies none."""
ANY_ORDER = RequestOptions()
"""Default options that mark a batch in which different keys need no ordering. Compared by identity.

A strongly consistent bucket runs the writes of such a batch on the fast path, which may reorder keys. A
copy, or another node, sees only default options, which is safe but slower.
"""
