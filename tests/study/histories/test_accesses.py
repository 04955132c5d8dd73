"""The operations of a run file that count as reads and writes of a register."""

from __future__ import annotations

from dataclasses import replace
from math import inf

import pytest

from sadik.errors import InvalidRequest
from sadik.sim.clients.changes import TypedRequest
from sadik.sim.history import Flush, History, Operation
from sadik.sim.records.recording import encode_run
from sadik.study.histories.accesses import of_run, read_run
from sadik.study.histories.formats import read_history
from sadik.study.histories.verdicts import judge


def operation(number, kind, outcome="done", key=b"k", **more):
    return Operation(number, 0, 0, 0, key, kind, "n1", 10.0 * number, 10.0 * number + 1, outcome, **more)


HISTORY = History(
    operations=[
        operation(0, "blind", value=b"a"),
        operation(1, "blind", "refused", value=b"b"),
        operation(2, "blind_delete", "unknown"),
        operation(3, "read", "unknown"),
        operation(4, "blind", key=b"expiring", value=b"c", ttl_ms=5.0),
        operation(5, "read"),
        operation(7, "read"),
    ],
    flushes=[Flush(0, "n1", 60.0)],
)


def test_refused_expiring_and_flushed_operations_do_not_count():
    found = of_run(HISTORY)
    assert [(access.number, access.value, access.end) for access in found.accesses] == [
        (0, b"a", 1),
        (2, None, inf),
        (5, None, 51),
    ]
    assert found.left_out == 1


def test_a_run_file_may_lack_its_last_line_end_or_half_of_its_last_line():
    text = encode_run(HISTORY).decode()
    assert read_run(text.rstrip().replace("\n", "\r\n\r\n")) == HISTORY
    assert read_run(text[:-20]).operations == HISTORY.operations[:-1]
    with pytest.raises(InvalidRequest, match="line 2 is not a valid history record"):
        read_run(text.replace("Operation", "Other", 1))


def test_everything_omitted_from_a_run_is_reported_as_a_gap_or_a_note():
    look = TypedRequest(0, "n1", 0, b"t1", "look", end_ms=1, outcome="done")
    twice = operation(8, "blind", key=b"twice", value=b"d", attempts=2)
    found = of_run(
        replace(HISTORY, changes=[look], operations=[*HISTORY.operations, replace(twice, start_ms=0)])
    )
    assert [(gap.reads, *gap.keys) for gap in found.gaps] == [
        (0, b"expiring"),
        (1, b"k"),
        (0, b"twice"),
        (1, b"t1"),
    ]
    assert found.notes == ["Refused requests and unanswered reads were ignored: 2."]
    cut = read_history(encode_run(HISTORY)[:-20])
    assert "The last line is truncated and was ignored." in cut.notes


@pytest.mark.parametrize(("kinds", "word"), [(("blind", "read"), "broken"), (("read", "blind"), "kept")])
def test_requests_of_the_same_instant_are_ordered_by_their_numbers(kinds, word):
    operations = [
        Operation(
            number, number, number, 0, b"k", kind, "n1", 5, 5, "done", value=b"v" if kind == "blind" else None
        )
        for number, kind in enumerate(kinds)
    ]
    assert judge(of_run(History(operations=operations)))[-1].word == word


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        (encode_run(HISTORY) * 2, "line 10: duplicate Setup"),
        (
            encode_run(History(operations=[operation(0, "read"), operation(0, "read", key=b"j")])),
            "duplicate operation number 0",
        ),
        (encode_run(History(operations=[operation(0, "blind")])), "operation 0 is a write without a value"),
        (
            encode_run(History(operations=[replace(operation(0, "read"), end_ms=-1)])),
            "is marked done, but its end_ms is missing",
        ),
    ],
    ids=["two-runs", "one-number", "no-value", "no-end"],
)
def test_a_run_file_that_contradicts_itself_is_refused(text, complaint):
    with pytest.raises(InvalidRequest, match=complaint):
        read_history(text)
