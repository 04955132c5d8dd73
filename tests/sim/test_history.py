"""The text encoding of histories."""

from __future__ import annotations

import pytest

from sadik.causality import VersionSet
from sadik.sim.clients.changes import TypedRequest
from sadik.sim.history import (
    RECORD_CLASSES,
    Bound,
    End,
    Fault,
    Hints,
    History,
    LayoutChange,
    MemberSeen,
    Mended,
    NodeEnd,
    Operation,
    Owners,
    Phase,
    Placement,
    Record,
    Recovery,
    Removed,
    Root,
    Run,
    Seen,
    Session,
    Setup,
    StoredSet,
    StoredValue,
    Suspicion,
    decode_lines,
    encode_line,
)

GREATEST = (1 << 64) - 1
SET = (
    VersionSet()
    .event(actor=1, stamp=9, deleted=True)
    .event(actor=GREATEST, stamp=GREATEST, payload=b"v\xff", covers=())
)
STORED = StoredSet.decode(b"k\x00", SET.encoded)
OPERATION = Operation(
    *(0, 1, 2, 3, b"k\xff", "blind", "n1", 1.25, 2.5, "done"),
    value=b"\x00",
    values=(Seen(b"\xfe", 4, 5),),
    dots=((GREATEST, GREATEST),),
    covered=(),
)
RECORDS: tuple[Record, ...] = (
    Setup(seed=7, nodes=("n1",), skew_ms=0.5),
    OPERATION,
    TypedRequest(1, "n1", 2.5, b"t2", "look", shown=((b"e0", b"\xfe"),)),
    Session(2),
    Fault("split", 1.0, nodes=("n1",), others=("n2",)),
    Run("n1", 0.0, actors=(GREATEST,)),
    Suspicion("n1", "n2", 3.0),
    MemberSeen("n1", "n2", 3.0, 2),
    LayoutChange("join", ("n4",), 3.5, outcome="refused"),
    Removed("n3", 4.0),
    Recovery("n1", 5.0, "power_cut", 4.0, [STORED], before=[StoredSet(b"x", readable=False)]),
    Mended("n1", b"k", 5.5),
    Phase("final", 7.0, nodes=("n1",)),
    Bound("tasks", 5, 100, "n1"),
    End(
        8.0,
        nodes=[NodeEnd("n1", [STORED], roots=(Root("0", GREATEST),), hints=Hints(2, 1, 1, 0, 0))],
        owners=[Owners(b"k", ("n1",))],
        placements=[Placement(1.0, -1, [Owners(b"k", ("n1",))])],
    ),
)


def test_every_record_round_trips_as_a_line() -> None:
    """The same checkers run on simulations and on real processes, whose history they read from a file."""
    history = History()
    for record in RECORDS:
        history.add(record)
    assert tuple(history.records()) == RECORDS
    assert decode_lines(map(encode_line, RECORDS)) == history


def test_unanswered_operation_is_unknown_and_its_last_line_wins() -> None:
    """A harness writes an operation when it sends it, and again when it is answered."""
    sent = Operation(0, 1, 1, 1, b"k", "write", "n1", 1.0)
    done = Operation(0, 1, 1, 1, b"k", "write", "n1", 1.0, 2.0, "done")
    assert [operation.outcome for operation in decode_lines([encode_line(sent)]).operations] == ["unknown"]
    assert decode_lines([encode_line(sent), encode_line(done)]).operations == [done]


def test_truncated_last_line_is_skipped_and_a_damaged_line_is_an_error() -> None:
    """A run that crashes still leaves a history, but a corrupt file is not accepted as one."""
    line = encode_line(OPERATION)
    assert decode_lines([line, line[:-5]]).operations == [OPERATION]
    for damaged in (b'["Operation",{"number":1}]\n', b'["Nobody",{}]\n', line[:30] + b"\n"):
        with pytest.raises(ValueError, match="line 2 is not a valid history record"):
            decode_lines([line, damaged])


def test_stored_set_decodes_into_its_dots_and_tombstones() -> None:
    """The checkers compare replicas by these parts."""
    assert STORED.entries == ((1, 9), (GREATEST, GREATEST))
    assert STORED.values == (
        StoredValue((1, 9), b"", tombstone=True),
        StoredValue((GREATEST, GREATEST), b"v\xff"),
    )
    assert not StoredSet.decode(b"k", None).readable


def test_records_keep_their_names_in_run_files() -> None:
    """Existing run files must stay readable when a class is renamed."""
    line = b'["Change",{"client":1,"node":"n1","start_ms":2.5,"key":"dDI=","verb":"look"}]\n'
    (request,) = decode_lines([line]).changes
    assert encode_line(request).startswith(b'["Change",')
    assert set(RECORD_CLASSES) == {
        *("Setup", "Operation", "Change", "QueueRequest", "ExactRequest", "Flush", "Session", "Fault", "Run"),
        *("Suspicion", "MemberSeen", "LayoutChange", "Removed", "Recovery", "Mended", "Phase", "Bound"),
        *("Message", "Holding", "End"),
    }
