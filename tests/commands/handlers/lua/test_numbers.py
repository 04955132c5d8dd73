"""``struct`` and ``cmsgpack`` read integers as C does: exactly, and then rounded once to a double."""

from __future__ import annotations

import random
import struct
from typing import Any

import pytest

from tests.commands.nodes import serving
from tests.node.cluster import run

pytest.importorskip("lupa.lua51")


def evaluate(expression: str, arguments: list[bytes]) -> list[Any]:
    """Evaluate a Lua expression in ``x`` for each argument. Numbers are returned with all their digits."""
    script = f"""
        local found = {{}}
        for place, x in ipairs(ARGV) do
          local value = {expression}
          found[place] = type(value) == 'number' and string.format('%.17g', value) or value
        end
        return found"""

    async def scenario() -> list[Any]:
        async with serving(1, "plain") as nodes:
            return await nodes.caller("n1")("EVAL", script, 0, *arguments)

    return run(scenario())


def edges(size: int) -> list[bytes]:
    """Return big-endian integers near zero and near both ends of the range."""
    rng = random.Random(size)
    starts = [first + rest * count for first, rest in EDGES for count in range(size)]
    return [(start + rng.randbytes(size))[:size] for start in starts * 4]


EDGES = ((b"\xff", b"\xff"), (b"\x7f", b"\xff"), (b"\x80", b"\0"), (b"\0", b"\0"))


@pytest.mark.parametrize("option", ["i1", "i3", "i4", "i5", "i7", "I7", "i8", "I8", "i16"])
def test_struct_reads_integers(option: str) -> None:
    texts = edges(int(option[1:]))
    expected = [float(int.from_bytes(text[-8:], "big", signed=option[0] == "i")) for text in texts]
    assert [*map(float, evaluate(f"struct.unpack('>{option}', x)", texts))] == expected


@pytest.mark.parametrize("mark", [b"\xd3", b"\xcf"])
def test_cmsgpack_reads_all_64_bit_integers_as_signed(mark: bytes) -> None:
    expected = [float(int.from_bytes(text, "big", signed=True)) for text in edges(8)]
    assert [*map(float, evaluate("cmsgpack.unpack(x)", [mark + text for text in edges(8)]))] == expected


@pytest.mark.parametrize(
    ("expression", "given", "expected"),
    [
        ("struct.pack('>i16', x)", b"-2", bytes(8) + struct.pack(">q", -2)),
        ("struct.pack('>l', x)", b"-9007199254740992", struct.pack(">q", -(2**53))),
        ("cmsgpack.pack(x + 0)", b"-4294967297", b"\xd3" + struct.pack(">q", -4294967297)),
        ("cmsgpack.pack(x + 0)", b"1e19", b"\xcb" + struct.pack(">d", 1e19)),
        ("struct.pack('>d', (struct.unpack('>d', x)))", b"\x7f\xf8" + bytes(6), b"\x7f\xf8" + bytes(6)),
        ("struct.pack('>d', (struct.unpack('>d', x)))", b"\xff\xf8" + bytes(6), b"\xff\xf8" + bytes(6)),
    ],
)
def test_numbers_are_written_as_by_redis(expression: str, given: bytes, expected: bytes) -> None:
    assert evaluate(expression, [given]) == [expected.decode("latin-1")]
