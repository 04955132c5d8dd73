"""Mutation fuzzing: mutators for the product's own output, and the harness that runs the cases.

A case is a function of a seeded generator, so a failure names the seed that reproduces it. Each test runs a
few cases by default. With ``make torture`` it runs as many as fit into ``HOSTILE_SECONDS`` (60), starting at
``HOSTILE_SEED``.
"""

from __future__ import annotations

import gc
import logging
import os
import random
import resource
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import msgspec
import pytest

REPEATED_BYTES_MAX: Final = 16 << 20
"""Repeating items that were already repeated would otherwise exhaust the test's own memory."""
MEMORY_BYTES_MAX: Final = 2 << 30
CASE_SECONDS_MAX: Final = 20
"""CPU time of one case. Typical cases take less than 0.1 s."""

EDGES: Final = sorted(
    {(1 << bits) + by for bits in (0, 7, 8, 15, 16, 31, 32, 48, 63, 64) for by in (-1, 0, 1)}
)
"""Lengths, counts and timestamps at or near an integer overflow."""

lengths: Final = pytest.mark.parametrize(
    "seconds",
    [
        pytest.param(0, id="few"),
        pytest.param(
            int(os.environ.get("HOSTILE_SECONDS", "60")),
            id="many",
            marks=[pytest.mark.torture, pytest.mark.timeout(86_400)],
        ),
    ],
)


def run_cases(
    case: Callable[[random.Random], object],
    seconds: int,
    console: pytest.CaptureFixture[str],
    *,
    few: int,
    address_bytes_max: int = MEMORY_BYTES_MAX,
) -> None:
    """Run a case with consecutive seeds for ``seconds``, and at least ``few`` times.

    The address space may grow by at most ``address_bytes_max``. Trusting a length field without checking the
    received data therefore raises ``MemoryError``, and so does a memory leak.
    """
    first = int(os.environ.get("HOSTILE_SEED", "0"))
    began, count = time.monotonic(), 0
    gc.collect()
    limits = resource.getrlimit(resource.RLIMIT_AS)
    resource.setrlimit(resource.RLIMIT_AS, (_address_space() + address_bytes_max, limits[1]))
    try:
        while count < few or time.monotonic() - began < seconds:
            seed = first + count
            started = time.process_time()
            try:
                case(random.Random(seed))
                took = time.process_time() - started
                assert took < CASE_SECONDS_MAX, f"a case takes {took:.0f} s"
            except BaseException as error:
                error.add_note(f"HOSTILE_SEED={seed} begins with this case")
                raise
            count += 1
    finally:
        resource.setrlimit(resource.RLIMIT_AS, limits)
    if seconds:
        with console.disabled():
            print(f"\n{count} cases from seed {first} in {time.monotonic() - began:.0f} s")


def _address_space() -> int:
    with open("/proc/self/statm") as file:
        return int(file.read().split()[0]) * resource.getpagesize()


def changed(rng: random.Random, data: bytes, others: Sequence[bytes] = ()) -> bytes:
    """Apply one to three mutations to valid bytes. MessagePack and JSON are also mutated structurally.

    Args:
        others: Inputs from which parts may be spliced in.
    """
    for _ in range(rng.choice((1, 1, 2, 3))):
        data = (_mutate_document if rng.random() < 0.5 else _mutate_bytes)(rng, data, others)
    return data


def _mutate_bytes(rng: random.Random, data: bytes, others: Sequence[bytes]) -> bytes:
    """Flip, delete, repeat or splice in some bytes, or overwrite them with a boundary value."""
    if not data:
        return rng.randbytes(rng.randrange(20))
    offset = rng.randrange(len(data))
    stop = offset + rng.choice((1, 2, 4, 8, 16, rng.randrange(1, 400)))
    match rng.randrange(20):
        case 0:
            # Deeper than any parser's stack.
            return (
                data[:offset]
                + rng.choice((b"[", b'{"a":', b"\x91", b"(", b"*1\r\n")) * 10_000
                + data[offset:]
            )
        case 1 | 2 | 3 | 4 | 5:
            return data[:offset] + bytes([data[offset] ^ 1 << rng.randrange(8)]) + data[offset + 1 :]
        case 6 | 7 | 8:
            return data[:offset] if rng.random() < 0.5 else data[:offset] + data[stop:]
        case 9 | 10:
            return data[:stop] + data[offset:]
        case 11 | 12 | 13:
            other = rng.choice(others) if others else data
            start = rng.randrange(len(other) + 1)
            return data[:offset] + other[start : start + stop - offset] + data[stop:]
        case _:
            size = rng.choice((1, 2, 4, 8))
            offset -= offset % size if rng.random() < 0.5 else 0
            number = rng.choice(EDGES) % (1 << 8 * size)
            return (
                data[:offset] + number.to_bytes(size, rng.choice(("little", "big"))) + data[offset + size :]
            )


def _mutate_document(rng: random.Random, data: bytes, others: Sequence[bytes]) -> bytes:
    """Change one value of a MessagePack or JSON document. Other input gets a byte-level mutation."""
    for format in (msgspec.json, msgspec.msgpack):
        try:
            document = format.decode(data)
        except (msgspec.DecodeError, RecursionError):
            continue
        if isinstance(document, list | dict):
            try:
                return format.encode(_with_other_value(rng, document, others))
            except (OverflowError, msgspec.MsgspecError, TypeError):
                continue
    return _mutate_bytes(rng, data, others)


def _with_other_value(rng: random.Random, value: Any, others: Sequence[bytes]) -> Any:
    """Change, remove or repeat one value nested in a list or map. Change any other value itself."""
    if isinstance(value, list) and value:
        index = rng.randrange(len(value))
        match rng.randrange(12):
            case 0:
                return value[:index] + value[index + 1 :]
            case 1:
                times_max = max(2, REPEATED_BYTES_MAX // len(repr(value[index:])))
                return value[:index] + value[index:] * min(rng.choice((2, 2, 1000)), times_max)
            case _:
                return [*value[:index], _with_other_value(rng, value[index], others), *value[index + 1 :]]
    if isinstance(value, dict) and value:
        key = rng.choice(list(value))
        rest = {name: other_value for name, other_value in value.items() if name != key}
        if rng.random() < 0.1:
            return rest
        if rng.random() < 0.1:
            return {**rest, _with_other_value(rng, key, others): value[key]}
        return {**value, key: _with_other_value(rng, value[key], others)}
    if rng.random() < 0.1:
        return rng.choice((None, True, -1, 0, 1.5, float("inf"), "", "a", b"", b"a", [], [[]], {}, {"a": 1}))
    if isinstance(value, bytes):
        return changed(rng, value, others)
    if isinstance(value, str):
        text = _mutate_bytes(rng, value.encode(errors="surrogateescape"), others)
        return text.decode(errors="replace") if rng.random() < 0.9 else value * rng.choice((2, 100))
    if isinstance(value, int | float):
        return rng.choice((value + 1, value - 1, -value, rng.choice(EDGES[:-2]), -rng.choice(EDGES[:-5])))
    return rng.choice((0, "", [], value))


class LoggedErrors(logging.Handler):
    """Collects the errors that nodes log."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.found: list[str] = []
        # Clients of earlier tests may still have threads.
        self.addFilter(lambda record: not record.name.startswith("sadik.client"))

    def emit(self, record: logging.LogRecord) -> None:
        self.found.append(self.format(record))


@contextmanager
def no_logged_errors() -> Iterator[None]:
    """Fail if a node logs an error within the block."""
    errors, log = LoggedErrors(), logging.getLogger("sadik")
    log.addHandler(errors)
    try:
        yield
    finally:
        log.removeHandler(errors)
    assert not errors.found, errors.found[0]
