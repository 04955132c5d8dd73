"""Request options: the same names, ranges and errors in every interface."""

from __future__ import annotations

import re

import pytest

from sadik.errors import InvalidRequest
from sadik.node.quorums.options import RequestOptions, parse_options


def test_option_names_are_case_insensitive() -> None:
    """RESP clients usually send upper case, and HTTP clients lower case."""
    assert parse_options([("R", "2"), ("timeout_MS", "50")]) == RequestOptions(r=2, timeout_ms=50)


@pytest.mark.parametrize(
    ("pairs", "message"),
    [
        ([("n", "3")], "unknown option"),
        ([("r", "1"), ("R", "1")], "given twice"),
        ([("r", "0")], "must be 1"),
        ([("r", "-1")], "positive whole number"),
        ([("r", "1.5")], "positive whole number"),
        ([("r", "")], "positive whole number"),
        ([("r", "٣")], "positive whole number"),
        ([("ttl_ms", "9" * 15)], "must be 1"),
        ([("ttl_ms", "9" * 4000)], "positive whole number"),
    ],
)
def test_invalid_options_are_refused_with_a_reason(pairs: list[tuple[str, str]], message: str) -> None:
    """A misspelt quorum must not silently fall back to the default."""
    with pytest.raises(InvalidRequest, match=message):
        parse_options(pairs)


def test_maximum_ttl_that_the_error_names_is_accepted() -> None:
    with pytest.raises(InvalidRequest, match="out of range: expected 0 to") as refusal:
        RequestOptions(ttl_ms=1 << 63)
    maximum = int(re.findall(r"\d+", str(refusal.value))[1])
    assert RequestOptions(ttl_ms=maximum).ttl_ms == maximum
    with pytest.raises(InvalidRequest):
        RequestOptions(ttl_ms=maximum + 1)


def test_only_missing_quorums_are_inherited() -> None:
    own, inherited = RequestOptions(1, 1, 1, 1), RequestOptions(2, 3, 4, 5, timeout_ms=6)
    assert own.over(inherited) == own
    assert RequestOptions().over(inherited) == RequestOptions(2, 3, 4, 5)


def test_numbers_may_reach_their_limits() -> None:
    assert parse_options([("r", "1"), ("ttl_ms", str(1 << 48))]) == RequestOptions(r=1, ttl_ms=1 << 48)
    assert RequestOptions(pr=0).pr == 0
    for name, text, error in (("r", "²", "local or each"), ("pr", "each", "number, not"), ("w", "0", "1 to")):
        with pytest.raises(InvalidRequest, match=error):
            parse_options([(name, text)])
