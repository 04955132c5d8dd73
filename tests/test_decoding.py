"""Lenient decoding of text and JSON that users and their programs write."""

from __future__ import annotations

import json

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.decoding import from_json, text_of
from sadik.errors import InvalidRequest


class Document(msgspec.Struct, forbid_unknown_fields=True):
    """One field of each type."""

    text: str | None = None
    number: int | None = None
    flag: bool = False
    names: list[str] = []


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_files_in_utf8_with_or_without_bom_and_in_utf16_are_read(encoding: str) -> None:
    data = '{"text": "größer"}'.encode(encoding)
    assert text_of(data) == '{"text": "größer"}'
    assert from_json(data, Document) == Document(text="größer")


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ('{"text": 1.10}', Document(text="1.10")),
        ('{"text": 12345678901234567890123}', Document(text="12345678901234567890123")),
        ('{"names": [1, "1", 1e3]}', Document(names=["1", "1", "1e3"])),
        ('{"number": "12"}', Document(number=12)),
        ('{"number": 12.0, "text": 7}', Document(text="7", number=12)),
        ('{"flag": "true"}', Document(flag=True)),
    ],
)
def test_missing_or_extra_quotes_around_scalars_are_accepted(written: str, meant: Document) -> None:
    assert from_json(written.encode(), Document) == meant


@pytest.mark.parametrize(
    ("written", "reason"),
    [
        (" \n", "the document is empty"),
        ('{"text": true}', "text must be text in quotes, not true or false"),
        ('{"text": 1, "number": 1.5}', "number must be a whole number"),
        ('{"number": "five"}', "number must be a whole number"),
        ('{"number": [1]}', "number must be a whole number, not a list"),
        ("[", "it must be an object in braces, not a list"),
        ('{"Text": "a"}', "unknown field `Text`"),
        ('{"text": "a"', "it ends too early"),
    ],
)
def test_errors_are_described_in_plain_language(written: str, reason: str) -> None:
    with pytest.raises(InvalidRequest) as caught:
        from_json(written.encode(), Document)
    assert str(caught.value) == reason


@given(st.text(), st.lists(st.text(max_size=3), max_size=3))
def test_quoted_text_is_never_changed(text: str, names: list[str]) -> None:
    """Even if another field makes the decoder parse the document a second time."""
    document = {"text": text, "names": names}
    for more in ({}, {"number": "5"}):
        found = from_json(json.dumps(document | more).encode(), Document)
        assert (found.text, found.names) == (text, names)
