"""The RESP parser under fuzzed input: agreement of the twins, memory use, and comparison with Redis."""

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
        parsed = run(native, limits, pieces, lambda rng=rng: rng.choice(ROOMS))
        assert parsed == run(native, limits, [b"".join(pieces)]), where
        if with_reference:
            assert parsed == run(reference, limits, pieces), where


@pytest.mark.parametrize("seed", range(12))
def test_twins_parse_hostile_input_alike(seed: int) -> None:
    """Valid conversations, damaged and cut: the same operations, commands and error texts from both twins."""
    check_input(seed, with_reference=True)


@pytest.mark.torture
@pytest.mark.timeout(3600)
def test_a_million_hostile_inputs() -> None:
    """No crash, no endless loop, no dependence on how the input is cut, and no memory leak.

    The Python twin is slow, so it checks one input in twenty.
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
    """Announcing a million elements or 512 MB costs an attacker a few bytes, so it must cost the node
    little."""
    for start in (b"*1048576\r\n$2\r\nab\r\n", b"*2\r\n$4\r\nECHO\r\n$536870912\r\nabc"):
        tracemalloc.start()
        parser = native.Parser(512 * MIB, 1024 * MIB)
        parser.feed(start)
        assert parser.pull(None, b"", 0) == native.NEED_INPUT
        assert tracemalloc.get_traced_memory()[1] < 20_000
        tracemalloc.stop()


def test_memory_grows_with_a_long_value_and_shrinks_back() -> None:
    """Buffering takes at most about twice the received bytes, and all of it is released afterwards."""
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
    """An idle connection must not keep the buffer of an earlier megabyte of pipelined commands."""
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
    """All replies of Redis to ``data``. Redis closes at the end of the data, or at a protocol error."""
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
def test_redis_parses_hostile_input_alike(authenticated: bool, tmp_path: Path) -> None:
    """Redis must answer the damaged input as it answers the commands parsed from it, plus the same error."""
    flags = () if authenticated else ("--requirepass", "secret")
    limits = Limits(512 * MIB, 1024 * MIB, 2**31 - 1, authenticated=authenticated, batched=False)
    errors = set()
    compared = 0
    with running_redis(str(tmp_path), REDIS_SERVER, *flags) as port:
        for number, (_, pieces) in enumerate(inputs(20, 400)):
            # Redis waits forever at a NUL in a line, and its reply to a line of 64 KiB depends on its read
            # sizes.
            data = command(b"FLUSHALL") + b"".join(pieces).replace(b"\0", b"\1")
            if len(data) > 16000:
                continue
            *commands, end = run(native, limits, [data])
            expected = replies_of(port, b"".join(command(*words) for words in commands))
            actual = replies_of(port, data)
            compared += 1
            if isinstance(end, str):
                errors.add(end)
                expected += f"-ERR {end}\r\n".encode("latin-1") if end else b""
            # After POST and Host: Redis closes so fast that earlier replies may be lost with them.
            assert actual == expected or (end == "" and expected.startswith(actual)), number
    assert compared > 300
    assert len(errors) > 5, errors
