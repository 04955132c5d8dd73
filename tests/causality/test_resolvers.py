"""The built-in resolvers, and the suite that all resolvers must pass."""

from __future__ import annotations

import itertools
import json
from pathlib import Path

import pytest

from sadik.causality.resolvers import load_resolver
from sadik.errors import InvalidRequest
from sadik.testing import ResolverSuite
from tests.installed import installed

_CALLS = itertools.count()


class TestNewest(ResolverSuite):
    name = "newest"


class TestOldest(ResolverSuite):
    name = "oldest"


class TestGreatest(ResolverSuite):
    name = "greatest"


@pytest.mark.parametrize(("name", "result"), [("newest", b"9.5"), ("oldest", b"-20"), ("greatest", b"1e1")])
def test_built_in_resolvers_choose_the_expected_sibling(name: str, result: bytes) -> None:
    assert load_resolver(name)([b"9.5", b"1e1", b"-20"]) == result


@pytest.mark.parametrize("text", [b"", b"nan", b"1_0", b" 1", b"\xff", b"1e99999"])
def test_greatest_takes_only_numbers(text: bytes) -> None:
    with pytest.raises(ValueError, match="not a decimal number"):
        load_resolver("greatest")([b"1", text])


def test_entry_point_must_name_a_function(tmp_path: Path) -> None:
    with (
        installed(tmp_path, {"sadik.resolvers": {"mine": "json"}}),
        pytest.raises(InvalidRequest, match="'mine' must be a function, not module"),
    ):
        load_resolver("mine")


def as_text(values: list[bytes]) -> str:
    return values[0].decode()


def counting(values: list[bytes]) -> bytes:
    return b"%d" % next(_CALLS)


def unsorted(values: list[bytes]) -> bytes:
    return json.dumps(list({item for value in values for item in json.loads(value)})).encode()


def joined(values: list[bytes]) -> bytes:
    return b"".join(values)


def summed(values: list[bytes]) -> bytes:
    return b"%d" % sum(map(int, set(values)))


def second(values: list[bytes]) -> bytes:
    return values[1]


def refusing(values: list[bytes]) -> bytes:
    raise ValueError("another format")


@pytest.mark.parametrize(
    ("function", "claim"),
    [
        ("as_text", "result_is_bytes"),
        ("counting", "earlier_calls_change_no_result"),
        ("unsorted", "other_processes_get_the_same_results"),
        ("joined", "result_stays_beside_itself"),
        ("summed", "result_stays_beside_its_siblings"),
        ("second", "repeated_write_changes_no_result"),
    ],
)
def test_suite_catches_a_wrong_resolver(function: str, claim: str, tmp_path: Path) -> None:
    suite = type("Wrong", (ResolverSuite,), {"name": "wrong"})()
    with installed(tmp_path, {"sadik.resolvers": {"wrong": f"tests.causality.test_resolvers:{function}"}}):
        resolve = load_resolver("wrong")
        cases = suite.cases_of(resolve)
        with pytest.raises(AssertionError) as caught:
            getattr(suite, f"test_{claim}")(resolve, cases)
    assert "Traceback" not in str(caught.value)


def test_suite_asks_for_values_of_an_unknown_format() -> None:
    suite = type("Own", (ResolverSuite,), {"name": "own"})()
    with pytest.raises(pytest.fail.Exception, match="set the class attribute `values`"):
        suite.cases_of(refusing)
    suite.values = [b"a", b"b"]
    assert suite.cases_of(refusing) == [[b"a", b"b"], [b"b", b"a"]]
