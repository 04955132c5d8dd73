"""Traces: their lines, their three limits, and the tracer's cleanup."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count

import pytest

from sadik.api import traces
from sadik.api.traces import HEADER, Note, TraceBuffer, TracedRequest, TraceOrder, Tracer
from sadik.errors import InvalidRequest
from sadik.sim.runtime.loop import run
from sadik.sim.runtime.outside import EPOCH_MS, SeededEntropy
from tests.clocks import HandClock

SALT = "ab" * 16
NOW_NS = HandClock(EPOCH_MS).monotonic_ns()
GET = TracedRequest(NOW_NS, "7", b"0", b"secret key", "get", 5)


def trace_of(clock: HandClock | None = None, salt: str = SALT, **limits: int) -> TraceBuffer:
    return TraceBuffer(
        "t", TraceOrder(salt, **limits), "n1", "east", clock or HandClock(EPOCH_MS), lambda: None
    )


def test_line_has_a_hash_instead_of_its_key() -> None:
    trace = trace_of()
    trace.note([TracedRequest(NOW_NS + 1_500_000, "7", b"0", b"secret key", "set", 5, 60)])
    cells = dict(zip(HEADER.decode().strip().split(","), trace.piece(0)["lines"].split(","), strict=True))
    assert len(bytes.fromhex(cells.pop("key"))) == 8
    assert list(cells.values()) == ["1800000000.001500", "10", "5", "n1:7", "set", "60", "east\n"]


def test_hashes_are_equal_only_for_the_same_salt_bucket_and_key() -> None:
    def hashed(salt: str, bucket: bytes, key: bytes) -> str:
        trace = trace_of(salt=salt)
        trace.note([GET._replace(bucket=bucket, key=key)])
        return trace.piece(0)["lines"].split(",")[1]

    others = [("cd" * 16, b"a", b"bc"), (SALT, b"ab", b"c"), (SALT, b"b", b"bc"), (SALT, b"a", b"bd")]
    assert hashed(SALT, b"a", b"bc") == hashed(SALT, b"a", b"bc")
    assert hashed(SALT, b"a", b"bc") not in [hashed(*other) for other in others]


def test_a_request_from_before_the_trace_is_left_out() -> None:
    trace = trace_of()
    trace.note([GET._replace(arrived_ns=NOW_NS - 1), GET])
    assert trace.piece(0)["lines"].count("\n") == 1


def test_byte_limit_ends_an_endless_command_at_a_line_boundary() -> None:
    trace = trace_of(bytes_max=1000)
    trace.note(GET for _ in count())
    piece = trace.piece(0)
    assert (piece["ended"], piece["lines"][-1]) == ("bytes", "\n")
    assert 1000 - 60 < piece["bytes"] == len(piece["lines"]) <= 1000


def test_cpu_time_limit_counts_only_the_work_on_lines() -> None:
    clock = HandClock(EPOCH_MS)
    trace = trace_of(clock, processor_ms_max=10)

    def slowly(requests: int) -> Iterator[TracedRequest]:
        for _ in range(requests):
            clock.now_ms += 1
            yield GET

    trace.note(slowly(4))
    clock.now_ms += 5000
    assert (trace.piece(0)["ended"], trace.piece(0)["processor_ms"]) == ("", 4)
    trace.note(slowly(1000))
    trace.note(slowly(1000))
    piece = trace.piece(0)
    assert (piece["ended"], piece["processor_ms"], piece["lines"].count("\n")) == ("processor time", 10, 9)


def test_an_error_ends_the_trace_and_not_the_request(caplog: pytest.LogCaptureFixture) -> None:
    trace = trace_of()
    trace.note(GET._replace(value_bytes=1 // number) for number in (1, 0))
    assert (trace.piece(0)["ended"], trace.piece(0)["lines"].count("\n")) == ("error", 1)
    assert "ZeroDivisionError" in caplog.text


def test_lines_come_in_pieces_and_are_dropped_when_read(monkeypatch: pytest.MonkeyPatch) -> None:
    trace = trace_of()
    trace.note([GET] * 3)
    whole = trace.piece(0)["lines"]
    monkeypatch.setattr(traces, "PIECE_BYTES", 100)
    assert [trace.piece(at)["lines"] for at in (0, 100, 100)] == [whole[:100], whole[100:], whole[100:]]
    for offset in (99, len(whole) + 1):
        with pytest.raises(InvalidRequest, match=f"offset must be between 100 and {len(whole)},"):
            trace.piece(offset)


@pytest.mark.parametrize("end", ["time", "bytes", "nobody reads", "drop", "stop"])
def test_taps_are_removed_however_the_trace_ends(end: str) -> None:
    """The scenario runs in virtual time."""
    notes: list[Note] = []

    @contextmanager
    def tap(note: Note) -> Iterator[None]:
        notes.append(note)
        yield
        notes.clear()

    async def scenario() -> None:
        tracer = Tracer("n1", "east", HandClock(EPOCH_MS), SeededEntropy(1))
        tracer.taps.append(tap)
        order = TraceOrder(SALT, time_ms_max=45_000 if end == "time" else 10**6, bytes_max=100)
        name = tracer.begin(order)["trace"]
        for _ in range(2):
            await asyncio.sleep(20)
            tracer.drop("another")
            assert (tracer.read(name, 0)["ended"], len(notes)) == ("", 1)
        with pytest.raises(InvalidRequest, match="is already recording a trace"):
            tracer.begin(order)
        if end == "bytes":
            notes[0]([GET, GET])
        elif end == "drop":
            tracer.drop(name)
        elif end == "stop":
            tracer.stop()
        else:
            for _ in range(6 if end == "time" else 31):
                await asyncio.sleep(1)
        assert notes == []
        if end in ("time", "bytes"):
            assert tracer.read(name, 0)["ended"] == end
        else:
            with pytest.raises(InvalidRequest, match="has no trace"):
                tracer.read(name, 0)
            assert tracer.begin(order)["trace"] != name

    run(scenario())
