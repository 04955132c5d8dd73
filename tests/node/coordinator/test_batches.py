"""Batches of one coordinator with scripted peers, whose answers come in any order, or not at all."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.errors import Unavailable
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import packets
from tests.node.coordinator.scripted_peers import (
    Others,
    batch_of,
    coordinator,
    key_elsewhere,
    name_of,
    value_of,
)


@settings(max_examples=60)
@given(
    st.lists(
        st.lists(
            st.tuples(st.sampled_from((columns.GET, columns.SET)), st.integers(0, 99)), min_size=1, max_size=4
        ),
        min_size=1,
        max_size=5,
    ),
    st.data(),
)
def test_every_run_is_answered_once_with_its_own_replies(
    runs: list[list[tuple[int, int]]], data: st.DataObject
) -> None:
    """This holds wherever its operations are coordinated, in any order of answers, and when links break."""
    others = Others()
    batches = coordinator(others)
    operations = [operation for run in runs for operation in run]
    stops = [sum(map(len, runs[: number + 1])) for number in range(len(runs))]
    answered: list[int] = []
    lost: list[NodeId] = []

    def done(batch: columns.Batch, numbers: Sequence[int]) -> None:
        answered.extend(numbers)
        for number in numbers:
            for index in range(stops[number] - len(runs[number]), stops[number]):
                kind, key = operations[index]
                status, value = batch.status[index], value_of(batch, index)
                if status == columns.FAILED:
                    assert lost
                    error = batch.errors[index]
                    assert isinstance(error, Unavailable)
                    assert error.maybe_applied == (kind == columns.SET)
                elif kind == columns.SET:
                    assert status == columns.OK
                elif status == columns.OK:
                    assert value in (name_of(key), b"v")
                else:
                    assert status == columns.NOTHING or (lost and status == columns.AGAIN)

    batches.submit(batch_of(operations), stops, done)
    while others.sent:
        number = data.draw(st.integers(0, len(others.sent) - 1))
        if data.draw(st.integers(0, 9)):
            others.answer(number)
            continue
        node = others.sent[number][0]
        lost.append(node)
        others.sent = [message for message in others.sent if message[0] != node]
        batches.on_link_down(node, "cut")
    assert sorted(answered) == list(range(len(runs)))
    assert len(batches) == batches.bytes_held == 0


@pytest.mark.parametrize("garbage", [b"", b"x" * 40, bytes(16)])
def test_garbage_reply_to_a_forwarded_write_gives_an_unknown_outcome(garbage: bytes) -> None:
    """The sender may have applied the write. The read simply fails."""
    others = Others()
    batches = coordinator(others)
    key = key_elsewhere(batches)
    answered: list[columns.Batch] = []
    batch = batch_of([(columns.SET, key), (columns.GET, key)])
    batches.submit(batch, [2], lambda batch, runs: answered.append(batch))
    others.answer(0, garbage)
    errors = answered[0].errors
    assert [errors[index].maybe_applied for index in (0, 1)] == [True, False]  # type: ignore[attr-defined]


def test_failure_without_a_reason_gives_an_unknown_outcome() -> None:
    """A coordinator that reports a failed write without a reason may have applied it."""
    others = Others()
    batches = coordinator(others)
    answered: list[columns.Batch] = []
    batch = batch_of([(columns.SET, key_elsewhere(batches))])
    batches.submit(batch, [1], lambda batch, runs: answered.append(batch))
    failed = batch_of([(columns.SET, 0)])
    failed.link()
    failed.answer(0, columns.FAILED)
    # An empty list of reasons.
    others.answer(0, packets.encode_answers(failed, 0, 1, b"\x90"))
    error = answered[0].errors[0]
    assert isinstance(error, Unavailable)
    assert error.maybe_applied
