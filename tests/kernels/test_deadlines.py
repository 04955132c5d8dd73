"""The deadline heap returns every key when it is due, never earlier, and the earliest first."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.kernels.native import deadlines as native
from sadik.kernels.reference import deadlines as reference
from tests.kernels.batch_cases import int64

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])
STEPS = st.lists(
    st.tuples(st.just("add"), st.lists(st.integers(-1, 50), max_size=40))
    | st.tuples(st.just("take"), st.tuples(st.integers(-1, 60), st.integers(1, 30))),
    max_size=30,
)


@TWINS
@given(steps=STEPS)
def test_each_key_is_returned_once_when_it_is_due(twin, steps):
    heap = twin.Deadlines()
    waiting: list[tuple[int, bytes]] = []
    number = 0
    for step, what in steps:
        if step == "add":
            digests = [(number + i).to_bytes(16, "big") for i in range(len(what))]
            number += len(what)
            heap.add(len(what), b"".join(digests), int64(what))
            waiting += [(due, digest) for due, digest in zip(what, digests, strict=True) if due >= 0]
        else:
            until, count = what
            raw = heap.take(until, count)
            taken = [raw[at : at + 16] for at in range(0, len(raw), 16)]
            due = {digest: at for at, digest in waiting}
            ready = sorted(at for at, _ in waiting if at <= until)
            assert [due[digest] for digest in taken] == ready[:count]
            waiting = [(at, digest) for at, digest in waiting if digest not in set(taken)]
        assert len(heap) == len(waiting)
        assert heap.first == min((at for at, _ in waiting), default=-1)


@TWINS
def test_memory_is_released(twin):
    heap = twin.Deadlines()
    for first in range(0, 20_000, 1000):
        digests = b"".join((first + i).to_bytes(16, "big") for i in range(1000))
        heap.add(1000, digests, int64(range(first, first + 1000)))
    assert 24 * 20_000 <= heap.bytes_used <= 24 * 20_000 * 1.3
    while heap.take(1 << 60, 500):
        pass
    assert heap.bytes_used <= 24 * 1100


@TWINS
def test_short_buffers_are_refused(twin):
    heap = twin.Deadlines()
    for digests, due, count in [(bytes(16), int64([1]), 2), (bytes(32), int64([1]), 2)]:
        with pytest.raises(ValueError, match=r"bytes|short"):
            heap.add(count, digests, due)
    with pytest.raises(ValueError, match="at least 1"):
        heap.take(1, 0)
