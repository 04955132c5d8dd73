"""The RESP parser under input made to break it: generated damage, memory, and Redis beside it."""

from __future__ import annotations

import random
import socket
import tracemalloc
from pathlib import Path

import pytest

from sadik.kernels.native import resp as native
from sadik.kernels.reference import resp as reference
from tests.api.resp_harness import REDIS_SERVER, running_redis
from tests.kernels.fuzz_resp import ROOMS, Limits, command, inputs, run

MIB = 1 << 20


def check_input(seed: int, with_reference: bool) -> None:
    for number, (limits, pieces) in enumerate(inputs(seed, 100)):
        rng = random.Random(number)
        where = f"seed {seed}, input {number}: {limits}"
        said = run(native, limits, pieces, lambda rng=rng: rng.choice(ROOMS))
        assert said == run(native, limits, [b"".join(pieces)]), where
        if with_reference:
            assert said == run(reference, limits, pieces), where


@pytest.mark.parametrize("seed", range(12))
def test_twins_understand_hostile_input_alike(seed: int) -> None:
    """Valid conversations, damaged and cut: the same operations, commands and error texts from both twins."""
    check_input(seed, with_reference=True)


@pytest.mark.torture
@pytest.mark.timeout(3600)
def test_a_million_hostile_inputs() -> None:
    """No crash, no endless loop, no difference by how it was cut, and no memory lost.

    The plain twin is slow: it checks one input in twenty.
    """
    tracemalloc.start()
    check_input(999, with_reference=False)
    settled = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    for seed in range(1000, 11_000):
        check_input(seed, with_reference=seed % 20 == 0)
    tracemalloc.start()
    check_input(999, with_reference=False)
    assert tracemalloc.get_traced_memory()[0] < settled + MIB
    tracemalloc.stop()


def test_memory_follows_what_was_sent_not_what_was_announced() -> None:
    """To announce a million elements or 512 MB costs an attacker a few bytes, so it must cost us no more."""
    for start in (b"*1048576\r\n$2\r\nab\r\n", b"*2\r\n$4\r\nECHO\r\n$536870912\r\nabc"):
        tracemalloc.start()
        parser = native.Parser(512 * MIB, 1024 * MIB)
        parser.feed(start)
        assert parser.pull(None, b"", 0) == native.NEED_INPUT
        assert tracemalloc.get_traced_memory()[1] < 20_000
        tracemalloc.stop()


def test_memory_grows_with_a_long_value_and_shrinks_back() -> None:
    """Collecting takes at most about twice what came, and afterwards nothing of it is held."""
    size = 8 * MIB
    sent = command(b"ECHO", bytes(size))
    parser = native.Parser(size, 2 * size)
    pieces = [sent[i : i + 65536] for i in range(0, len(sent), 65536)]
    tracemalloc.start()
    try:
        for i, piece in enumerate(pieces):
            parser.feed(piece)
            result = parser.pull(None, b"", 0)
            assert tracemalloc.get_traced_memory()[0] < 2 * 65536 * (i + 1) + 20_000
        assert result == native.COMMAND
        assert len(parser.arguments[1]) == size
        assert tracemalloc.get_traced_memory()[1] < 2.1 * size
        assert parser.pull(None, b"", 0) == native.NEED_INPUT
        assert tracemalloc.get_traced_memory()[0] < 20_000
    finally:
        tracemalloc.stop()


def test_memory_of_unread_input_shrinks_back() -> None:
    """A megabyte of pipelined commands that waited to be pulled must not stay with an idle connection."""
    sent = command(b"PING", b"x" * 100) * 8000
    parser = native.Parser(MIB, MIB)
    tracemalloc.start()
    try:
        for i in range(0, len(sent), 10_000):
            parser.feed(sent[i : i + 10_000])
        parser.feed(b"*1\r\n$4\r\nPI")
        while parser.pull(None, b"", 0) == native.COMMAND:
            pass
        assert parser.buffered() == 10
        assert tracemalloc.get_traced_memory()[0] < 10_000
        parser.feed(b"NG\r\n")
        assert parser.pull(None, b"", 0) == native.COMMAND
    finally:
        tracemalloc.stop()


def replies_of(port: int, data: bytes) -> bytes:
    """All that Redis answers to ``data`` until it closes, which it does at its end or at an error in it."""
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(data)
        connection.shutdown(socket.SHUT_WR)
        parts = []
        while part := connection.recv(1 << 16):
            parts.append(part)
        return b"".join(parts)


@pytest.mark.deep
@pytest.mark.parametrize("authenticated", [True, False], ids=["known", "stranger"])
@pytest.mark.skipif(REDIS_SERVER is None, reason="redis-server is not installed")
def test_redis_understands_hostile_input_alike(authenticated: bool, tmp_path: Path) -> None:
    """Redis must answer the damaged input as it answers the commands we read in it, then our error."""
    flags = () if authenticated else ("--requirepass", "secret")
    limits = Limits(512 * MIB, 1024 * MIB, 2**31 - 1, authenticated=authenticated, batched=False)
    errors = set()
    compared = 0
    with running_redis(str(tmp_path), REDIS_SERVER, *flags) as port:
        for number, (_, pieces) in enumerate(inputs(20, 400)):
            # Redis waits for ever at a NUL in a line; what it says of a line of 64 KiB depends on its reads.
            data = command(b"FLUSHALL") + b"".join(pieces).replace(b"\0", b"\1")
            if len(data) > 16000:
                continue
            *commands, end = run(native, limits, [data])
            expected = replies_of(port, b"".join(command(*words) for words in commands))
            given = replies_of(port, data)
            compared += 1
            if isinstance(end, str):
                errors.add(end)
                expected += f"-ERR {end}\r\n".encode("latin-1") if end else b""
            # After POST and Host: Redis closes so fast that earlier replies may be lost with them.
            assert given == expected or (end == "" and expected.startswith(given)), number
    assert compared > 300
    assert len(errors) > 5, errors
