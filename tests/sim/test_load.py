"""How a load's ledger counts stale reads."""

from __future__ import annotations

from sadik.sim.load import Ledger


def test_concurrent_write_does_not_make_a_read_stale() -> None:
    ledger = Ledger()
    (first, first_value), (second, second_value) = ledger.begin(1), ledger.begin(5)
    assert (first_value, second_value[:2], len(second_value)) == (b"0.", b"1.", 5)
    assert not ledger.is_stale([], ledger.latest_s(b"k"))
    ledger.acknowledge(first, b"k", 1.0, 3.0)
    ledger.acknowledge(second, b"k", 2.0, 4.0)
    latest_s = ledger.latest_s(b"k")
    assert not ledger.is_stale([first_value], latest_s)
    assert ledger.is_stale([], latest_s)
    third, _ = ledger.begin(1)
    ledger.acknowledge(third, b"k", 5.0, 6.0)
    assert ledger.is_stale([first_value, second_value], ledger.latest_s(b"k"))


def test_a_stale_read_is_behind_by_the_writes_that_were_acknowledged_before_it() -> None:
    ledger = Ledger()
    writes = [ledger.begin(1) for _ in range(4)]
    for number, _ in writes:
        ledger.acknowledge(number, b"k", 2.0 * number + 1, 2.0 * number + 2)
    assert ledger.lag(b"k", [writes[0][1]], 6.5) == (2, 2500)
    assert ledger.lag(b"k", [], 6.5) == (3, 4500)
