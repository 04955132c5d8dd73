"""A loan ends at its time, unless the element was lent again."""

from __future__ import annotations

from sadik.features.collections.loans import Loans
from sadik.node.data.items import token_of

KEY, OTHER = bytes(16), b"\1" * 16


def test_a_loan_ends_at_its_own_time():
    now = [0]
    loans = Loans(lambda: now[0], 1)
    loans.add(KEY, [b"a", b"b", b"c"])
    loans.end(KEY, [b"b", b"c"])
    now[0] = 500_000
    loans.add(KEY, [b"b"])
    assert (list(loans.end_overdue(999_999)), set(loans.of(KEY)), set(loans.of(OTHER))) == (
        [],
        {b"a", b"b"},
        set(),
    )
    assert (list(loans.end_overdue(1_000_000)), set(loans.of(KEY))) == ([token_of(KEY)], {b"b"})
    assert (list(loans.end_overdue(1_500_000)), set(loans.of(KEY))) == ([token_of(KEY)], set())
