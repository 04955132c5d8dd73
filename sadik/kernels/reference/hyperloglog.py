"""A HyperLogLog estimates the number of distinct elements, within 0.81 %, in at most 12 KiB.

The encoding is that of Redis, so a value copied from Redis keeps working: 16384 registers, either dense (six
bits each) or sparse (run-length encoded, up to 3000 bytes). Each register keeps a maximum, so merging is
commutative and idempotent, and yields the HyperLogLog of the union of the elements.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from itertools import groupby
from typing import Final

from sadik.errors import CorruptRecord
from sadik.kernels.buffers import Buffer

_REGISTERS: Final = 16384
_RANK_MAX: Final = 51
_DENSE: Final = b"HYLL\0"
_SPARSE: Final = b"HYLL\1"
_HEADER: Final = 16
_DENSE_BYTES: Final = _HEADER + _REGISTERS * 6 // 8
_SPARSE_BYTES_MAX: Final = 3000
_SPARSE_RANK_MAX: Final = 32
_FACTOR: Final = 0xC6A4A7935BD1E995
_SEED: Final = 0xADC83B19
_COUNT_MAX: Final = (1 << 63) - 1
_WORD: Final = (1 << 64) - 1


def _murmur(text: bytes) -> int:
    """MurmurHash64A."""
    state = _SEED ^ (len(text) * _FACTOR & _WORD)
    whole = len(text) // 8 * 8
    for at in range(0, whole, 8):
        word = int.from_bytes(text[at : at + 8], "little") * _FACTOR & _WORD
        state = (state ^ (word ^ word >> 47) * _FACTOR & _WORD) * _FACTOR & _WORD
    if whole < len(text):
        state = (state ^ int.from_bytes(text[whole:], "little")) * _FACTOR & _WORD
    state = (state ^ state >> 47) * _FACTOR & _WORD
    return state ^ state >> 47


def is_hyperloglog(payload: Buffer) -> bool:
    """Whether a payload has the header of a HyperLogLog, and a length that fits its encoding."""
    data = bytes(payload)
    if len(data) < _HEADER:
        return False
    return data.startswith(_SPARSE) or (data.startswith(_DENSE) and len(data) == _DENSE_BYTES)


def _registers(payload: Buffer) -> list[int]:
    data = bytes(payload)
    if not is_hyperloglog(data):
        raise CorruptRecord("invalid HyperLogLog encoding")
    if data.startswith(_DENSE):
        bits = int.from_bytes(data[_HEADER:], "little")
        text = bits.to_bytes(_DENSE_BYTES, "little")
        triples = (int.from_bytes(text[at : at + 3], "little") for at in range(0, _REGISTERS * 6 // 8, 3))
        return [triple >> shift & 63 for triple in triples for shift in (0, 6, 12, 18)]
    registers: list[int] = []
    runs = iter(data[_HEADER:])
    for code in runs:
        if code & 0x80:
            registers += [(code >> 2 & 31) + 1] * ((code & 3) + 1)
        elif code & 0x40:
            low = next(runs, None)
            if low is None:
                break
            registers += [0] * (((code & 63) << 8 | low) + 1)
        else:
            registers += [0] * (code + 1)
    if len(registers) != _REGISTERS:
        raise CorruptRecord("invalid HyperLogLog encoding")
    return registers


def _all_registers(payloads: Iterable[Buffer]) -> list[int]:
    return [max(ranks) for ranks in zip([0] * _REGISTERS, *map(_registers, payloads), strict=True)]


def _stored(registers: list[int]) -> bytes:
    runs = bytearray()
    for rank, group in groupby(registers):
        left = len(list(group))
        if rank == 0:
            runs += bytes([left - 1]) if left <= 64 else bytes([0x40 | (left - 1) >> 8, (left - 1) & 255])
            continue
        while left > 0:
            runs.append((0x80 | (rank - 1) << 2 | (min(left, 4) - 1)) & 255)
            left -= 4
    # The cached count is out of date.
    rest = b"\0" * 10 + b"\x80"
    if max(registers) <= _SPARSE_RANK_MAX and len(runs) <= _SPARSE_BYTES_MAX - _HEADER:
        return _SPARSE + rest + runs
    bits = sum(rank << 6 * register for register, rank in enumerate(registers))
    return _DENSE + rest + bits.to_bytes(_DENSE_BYTES - _HEADER, "little")


def union(payloads: Iterable[Buffer], items: Iterable[bytes] = ()) -> tuple[bytes, bool]:
    """Merge HyperLogLogs and add ``items``; returns the result, and whether ``items`` changed it.

    Cost: about 10 us.

    Raises:
        CorruptRecord: A payload is not a HyperLogLog.
    """
    registers = _all_registers(payloads)
    grew = False
    for item in items:
        register, rest = _murmur(item) % _REGISTERS, _murmur(item) // _REGISTERS | 1 << (_RANK_MAX - 1)
        rank = (rest & -rest).bit_length()
        grew = grew or rank > registers[register]
        registers[register] = max(registers[register], rank)
    return _stored(registers), grew


def _sigma(share: float) -> float:
    """The estimator's correction term for the registers that are 0, given their fraction of all registers."""
    if share == 1:
        return math.inf
    weight, total, before = 1.0, share, -1.0
    while total != before:
        share *= share
        before, total = total, total + share * weight
        weight += weight
    return total


def _tau(share: float) -> float:
    """The estimator's correction term for saturated registers, given the fraction that is not saturated."""
    if share in (0, 1):
        return 0
    weight, total, before = 1.0, 1 - share, -1.0
    while total != before:
        share = math.sqrt(share)
        weight *= 0.5
        before, total = total, total - (1 - share) * (1 - share) * weight
    return total / 3


def count(payloads: Iterable[Buffer]) -> int:
    """Estimate the number of distinct elements in the union of HyperLogLogs. Raises as ``union``."""
    registers = _all_registers(payloads)
    total = _REGISTERS * _tau((_REGISTERS - registers.count(_RANK_MAX)) / _REGISTERS)
    for rank in range(_RANK_MAX - 1, 0, -1):
        total = (total + registers.count(rank)) * 0.5
    total += _REGISTERS * _sigma(registers.count(0) / _REGISTERS)
    estimate = 1 / (2 * math.log(2)) * _REGISTERS * _REGISTERS
    if estimate >= total * _COUNT_MAX:
        # No real set of elements gives such registers.
        return _COUNT_MAX
    estimate /= total
    whole = int(estimate)
    return whole + (estimate - whole >= 0.5)
