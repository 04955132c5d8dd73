"""The native and reference kernels parse, order and answer operations with a context alike."""

from __future__ import annotations

import struct
from importlib import import_module

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.kernels import contexts, versions
from tests.kernels.batch_cases import shown

KEYS, TEXTS = st.sampled_from([b"a", b"b"]), st.binary(max_size=40)
COMMANDS = st.one_of(
    st.tuples(st.sampled_from([b"GET", b"SADIK.GET", b"DEL"]), KEYS),
    st.tuples(st.sampled_from([b"SET", b"APPEND", b"SADIK.DEL"]), KEYS, TEXTS),
    st.tuples(st.just(b"SADIK.PUT"), KEYS, TEXTS, TEXTS),
).map(list)


def parsed(form, commands):
    columns, resp = (import_module(f"sadik.kernels.{form}.{name}") for name in ("batch", "resp"))
    batch = columns.Batch()
    assert all(resp.add_command(batch, b"\x010", words) for words in commands)
    batch.digests[: 16 * batch.count] = b"".join(batch.name(i)[-1:] * 16 for i in range(batch.count))
    batch.link()
    assert [words for _, _, words in resp.commands_of(batch, 0, batch.count)] == commands
    return batch, resp


def applied(form, commands):
    batch, _ = parsed(form, commands)

    def run(index, stored):
        if not batch.payload(index):
            return stored, b""
        context, value, _ = contexts.decode_put(batch.payload(index))
        if len(context) == 3:
            return None
        covers, timestamp = None if context else (), versions.timestamp_max(stored) + 1
        return context, versions.event(stored, covers, 9, timestamp, value is None, 0, 500, b"", value or b"")

    absent = batch.count, b"\1" * batch.count, b"", bytes(8 * batch.count + 8)
    last = import_module(f"sadik.kernels.{form}.replica").apply(batch, absent, 1, 10, 999, 5, run_context=run)
    return last, shown(batch)


@given(st.lists(COMMANDS, min_size=1, max_size=12))
def test_twins_agree(commands):
    assert applied("native", commands) == applied("reference", commands)


@pytest.mark.parametrize("form", ["native", "reference"])
def test_replies_and_truncated_answers(form):
    batch, resp = parsed(form, [[b"SADIK.GET", b"a"], *2 * [[b"SADIK.DEL", b"a", b""]]])
    answer = b"\2\0\1\0cx" + struct.pack("<QQqBHI", 1, 7 << 16, -1, 0, 4, 1) + b"metav"
    batch.answer(0, 0, answer)
    batch.answer(1, 0, b"new")
    siblings = b"*2\r\n$2\r\ncx\r\n*1\r\n*3\r\n$1\r\nv\r\n:7\r\n:-1\r\n"
    assert resp.encode_run(batch, 0, 3, False) == siblings + b"$3\r\nnew\r\n$-1\r\n"
    for length in range(len(answer)):
        batch.answer(0, 0, answer[:length])
        with pytest.raises(ValueError, match="out of bounds"):
            resp.encode_run(batch, 0, 1, False)
