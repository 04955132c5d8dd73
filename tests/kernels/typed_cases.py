"""Generated version sets of counters and collections."""

from __future__ import annotations

import struct
from typing import Any

from hypothesis import strategies as st

from sadik.kernels.native import typed as native
from sadik.kernels.native import versions
from tests.kernels.version_cases import Value

NOW = 1_800_000_000_000


def timestamp(ms: int) -> int:
    return (NOW + ms) << 16


@st.composite
def typed_sets(draw: Any) -> bytes:
    """Sets with every kind of value, whose timestamps and expiries are close to each other."""
    times = st.integers(-3, 3).map(timestamp)
    values = {}
    for _ in range(draw(st.integers(0, 6))):
        actor, at, kind = draw(st.integers(0, 3)), draw(times), draw(st.integers(0, 4))
        flags = kind < 2 and draw(st.integers(0, 1))
        payload = draw(st.sampled_from([b"", b"5"]))
        if kind == native.TOTAL:
            total = draw(st.integers(-(2**90), 2**90))
            payload = struct.pack("<Q", min(at, draw(times))) + total.to_bytes(16, "little", signed=True)
        elif kind == native.HEAD:
            # A head is newer than what it has covered.
            flushed_at, created = min(at - 1, draw(times)), min(at, draw(times))
            payload = struct.pack("<QQB", flushed_at, created, draw(st.integers(0, 3)))
        expires = draw(st.sampled_from([-1, NOW - 1, NOW, NOW + 1, NOW + 5]))
        values[actor, at] = Value(actor, at, flags, kind, expires, b"", b"" if flags else payload)
    entries = dict(sorted(values))
    return versions.encode(sorted(entries.items()), [values[dot] for dot in sorted(values)])
