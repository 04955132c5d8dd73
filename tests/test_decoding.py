"""What people and their programs write as text and JSON, read as they meant it."""

from __future__ import annotations

import json

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.decoding import from_json, text_of
from sadik.errors import InvalidRequest


class Document(msgspec.Struct, forbid_unknown_fields=True):
    """One member of each kind."""

    text: str | None = None
    number: int | None = None
    flag: bool = False
    names: list[str] = []


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_files_are_read_as_editors_of_any_system_save_them(encoding: str) -> None:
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
def test_quotes_around_numbers_may_be_missing_or_too_many(written: str, meant: Document) -> None:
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
def test_what_is_wrong_is_told_in_words_of_people(written: str, reason: str) -> None:
    with pytest.raises(InvalidRequest) as caught:
        from_json(written.encode(), Document)
    assert str(caught.value) == reason


@given(st.text(), st.lists(st.text(max_size=3), max_size=3))
def test_text_in_quotes_stays_as_it_is(text: str, names: list[str]) -> None:
    """Also where another member makes the document be read again."""
    document = {"text": text, "names": names}
    for more in ({}, {"number": "5"}):
        found = from_json(json.dumps(document | more).encode(), Document)
        assert (found.text, found.names) == (text, names)
