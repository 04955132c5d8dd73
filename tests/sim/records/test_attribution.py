"""Operations are given the dots and values that the witness observed."""

from __future__ import annotations

from itertools import permutations

import pytest

from sadik.sim.history import History, Operation
from sadik.sim.nodes.witness import MintedDot, Witness
from sadik.sim.records.attribution import fill_in_dots


def minted(witness: Witness, timestamp: int, value: bytes) -> None:
    dot = MintedDot(1.0, "n1", b"k", (7, timestamp), value, False, (), 0)
    witness.minted.append(dot)
    witness.by_value.setdefault(value, []).append(dot)


def update(number: int, piece: bytes, base: bytes | None = None) -> Operation:
    return Operation(number, 0, 0, number, b"k", "update", "n1", 0.0, 2.0, "done", value=piece, base=base)


def filled(witness: Witness, *operations: Operation) -> list[tuple[bytes | None, bytes | None, object]]:
    history = History()
    history.operations.extend(operations)
    fill_in_dots(history, witness)
    return [(operation.base, operation.value, operation.dots) for operation in operations]


def test_base_of_an_update_is_the_previous_value():
    witness = Witness(lambda: 0.0)
    minted(witness, 1, b"one")
    minted(witness, 2, b"one,two")
    assert filled(witness, update(0, b",two")) == [(b"one", b"one,two", ((7, 2),))]


def test_updates_of_one_turn_build_on_each_other():
    """They are stored as one value, under one dot."""
    witness = Witness(lambda: 0.0)
    minted(witness, 1, b"one\0\0,two\0,three")
    assert filled(witness, update(0, b",three"), update(1, b",two")) == [
        (b"one\0\0,two", b"one\0\0,two\0,three", ((7, 1),)),
        (b"one", b"one\0\0,two", ((7, 1),)),
    ]


def test_getset_in_the_same_turn_reveals_the_replaced_value():
    witness = Witness(lambda: 0.0)
    minted(witness, 1, b"new")
    assert filled(witness, update(0, b",two"), update(1, b"new", base=b"one,two")) == [
        (b"one", b"one,two", ((7, 1),)),
        (b"one,two", b"new", ((7, 1),)),
    ]


@pytest.mark.parametrize("order", list(permutations(range(4))))
def test_several_getsets_of_one_turn_may_have_begun_in_any_order(order):
    witness = Witness(lambda: 0.0)
    minted(witness, 1, b"last")
    steps = [(None, b",two"), (b"one,two", b"new"), (b"new", b"newer"), (b"newer", b"last")]
    found = filled(witness, *(update(at, steps[step][1], steps[step][0]) for at, step in enumerate(order)))
    assert found[order.index(0)] == (b"one", b"one,two", ((7, 1),))
    assert {dots for _, _, dots in found} == {((7, 1),)}


def test_base_of_a_getset_without_a_reply_is_unknown():
    witness = Witness(lambda: 0.0)
    minted(witness, 1, b"new")
    getset = update(0, b"new")
    getset.outcome = "unknown"
    assert filled(witness, getset) == [(None, b"new", ((7, 1),))]
