"""Orders with malformed digests are refused."""

from __future__ import annotations

import pytest

from sadik.features.conversions.messages import Check, Fetch, Records

DIGEST = bytes(16)


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        (Records, (b"", b"short")),
        (Check, (DIGEST, b"")),
        (Check, (bytes(8), bytes(4))),
        (Fetch, ([(b"short", DIGEST)], b"")),
        (Fetch, ([(DIGEST, b"")], b"")),
    ],
)
def test_a_malformed_order_is_refused(kind, fields):
    with pytest.raises(ValueError, match="digest"):
        kind(*fields)
