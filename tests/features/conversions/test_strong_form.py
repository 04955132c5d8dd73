"""A record that becomes strongly consistent loses its siblings and its flushed values."""

from __future__ import annotations

import struct

import pytest

from sadik.features.conversions.strong_form import in_strong_form, page_in_strong_form
from sadik.kernels import digest, hyperloglog, typed, versions
from sadik.node.data import pages

KEY, NOW_MS = digest.address_name(b"0", b"k"), 1000


def value(timestamp, payload=b"", *, flags=0, kind=0, expires_at_ms=-1, metadata=b""):
    return versions.Value(100 + 2 * timestamp, timestamp, flags, kind, expires_at_ms, metadata, payload)


def sketch(timestamp, *items):
    return value(timestamp, hyperloglog.union([], items)[0])


def item_of(values, name=KEY):
    return bytes(16), name, versions.encode([sibling[:2] for sibling in values], values)


OLD, NEW, EXPIRED_VALUE = value(10, b"old"), value(20, b"new"), value(30, b"x", expires_at_ms=1)
DELETE, EXPIRY = value(30, flags=versions.TOMBSTONE), value(30, flags=versions.TOMBSTONE, kind=typed.EXPIRED)
# These three were created at timestamp 25 and last written at 40.
TOTAL = value(40, struct.pack("<Q16x", 25), kind=typed.TOTAL)
HEAD = value(40, typed.head_payload(0, 25, typed.SET), kind=typed.HEAD)
FIELD = value(40, b"v", kind=typed.HEAD, metadata=struct.pack("<QQ?", 25, 0, True))


@pytest.mark.parametrize(
    ("values", "flushed_at", "kept"),
    [
        ([OLD], 0, [OLD]),
        ([OLD], 10, []),
        ([OLD, NEW], 0, [value(20, b"[new old]")]),
        ([OLD, NEW], 10, [NEW]),
        ([OLD, NEW, DELETE], 0, [NEW]),
        ([OLD, EXPIRY], 0, [EXPIRY]),
        ([OLD, NEW, EXPIRED_VALUE], 0, [EXPIRED_VALUE]),
        ([DELETE, value(40, b"v")], 0, [value(40, b"v")]),
        ([value(10, flags=versions.TOMBSTONE), DELETE], 0, [DELETE]),
        ([OLD, DELETE, TOTAL], 0, [DELETE, TOTAL]),
        ([sketch(5, b"a"), OLD, sketch(20, b"b")], 0, [sketch(20, b"a", b"b")]),
        *(([OLD, sibling], 24, [sibling]) for sibling in (TOTAL, HEAD, FIELD)),
        *(([sibling], 25, []) for sibling in (TOTAL, HEAD, FIELD)),
    ],
)
def test_a_key_keeps_the_value_that_clients_saw(values, flushed_at, kept):
    arguments = flushed_at, NOW_MS, lambda payloads: b"[%b]" % b" ".join(payloads)
    stored, other = in_strong_form(item_of(values), *arguments), item_of([value(99)])
    assert (versions.decode(stored)[1] if stored else []) == kept
    page = page_in_strong_form(pages.page_of([other, item_of(values)]), *arguments)
    assert [item[2] for item in pages.items_of(page)] == [other[2], *[stored] * bool(kept)]


def test_the_newest_sibling_wins_without_a_resolver_and_elements_keep_theirs():
    for name, kept in ((KEY, [NEW]), (KEY + b"\x02field", [OLD, NEW])):
        assert (
            versions.decode(in_strong_form(item_of([OLD, NEW], name), 0, NOW_MS, lambda _: None))[1] == kept
        )
