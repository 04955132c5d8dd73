"""The conformance suite of resolvers."""

from __future__ import annotations

import ast
import os
import subprocess
import sys
from collections.abc import Sequence
from enum import StrEnum
from itertools import islice, permutations
from typing import ClassVar, Final

import pytest

from sadik.causality.resolvers import Resolver, load_resolver
from sadik.env.imports import PYTHON
from sadik.testing.suites.rules import checks

_FORMATS: Final = (
    (b"7", b"12", b"-3", b"0"),
    (b"milk", b"bread, eggs", b"tea, milk, rice", b"figs, salt"),
    (b'["milk"]', b'["bread", "eggs"]', b'["tea", "milk", "rice"]', b"[]"),
    (b'{"milk": 1}', b'{"bread": 2, "eggs": 6}', b'{"tea": 1, "milk": 3}', b"{}"),
    (b"milk\n", b"bread\neggs\n", b"tea\nmilk\nrice\n", b""),
)
_CASES_MAX: Final = 200
"""The most test cases for each format and number of siblings."""
_PROGRAM: Final = """
import ast, contextlib, sys
from sadik.causality.resolvers import load_resolver
with contextlib.redirect_stdout(sys.stderr):
    resolve = load_resolver(sys.argv[1])
    results = [bytes(resolve(values)) for values in ast.literal_eval(sys.stdin.read())]
print(results)
"""


class Rule(StrEnum):
    """The rules that a resolver must follow."""

    BYTES = "A resolver returns `bytes`."
    PURE = "The result depends only on the siblings, not on the process or on earlier calls."
    IDEMPOTENT = "Resolving a result with itself or with its original siblings gives the same result."
    DUPLICATES = "A duplicate of the newest sibling does not change the result."


class ResolverSuite:
    """Tests an installed resolver of siblings.

    Attributes:
        name: The name of the entry point in ``sadik.resolvers``.
        values: Two or more values in the resolver's format. Without them the suite tries numbers, lists and
            JSON, and uses each format whose values the resolver takes.
    """

    name: ClassVar[str]
    values: ClassVar[Sequence[bytes]] = ()

    @pytest.fixture
    def resolve(self) -> Resolver:
        return load_resolver(self.name)

    @pytest.fixture
    def cases(self, resolve: Resolver) -> list[list[bytes]]:
        return self.cases_of(resolve)

    def cases_of(self, resolve: Resolver) -> list[list[bytes]]:
        """Make the test cases: lists of two to four siblings, in all orders."""
        formats = (
            [self.values] if self.values else [samples for samples in _FORMATS if _takes(resolve, samples)]
        )
        cases = [
            list(siblings)
            for values in formats
            for count in (2, 3, 4)
            for siblings in islice(permutations(values, count), _CASES_MAX)
        ]
        if not cases:
            pytest.fail(f"set the class attribute `values` to two or more values that {self.name!r} accepts")
        return cases

    @checks(Rule.BYTES)
    def test_result_is_bytes(self, resolve: Resolver, cases: list[list[bytes]]) -> None:
        for siblings in cases:
            assert isinstance(resolve(list(siblings)), bytes), f"of {siblings}"

    @checks(Rule.PURE)
    def test_earlier_calls_change_no_result(self, resolve: Resolver, cases: list[list[bytes]]) -> None:
        """A node resolves the same siblings on every read, interleaved with those of other keys."""
        first = [resolve(list(siblings)) for siblings in cases]
        assert [resolve(list(siblings)) for siblings in reversed(cases)] == first[::-1]

    @checks(Rule.PURE)
    def test_other_processes_get_the_same_results(self, resolve: Resolver, cases: list[list[bytes]]) -> None:
        """All nodes must return the same bytes, but a ``set``'s order differs between processes."""
        # The other processes begin with the last case, so a result that depends on earlier calls differs.
        results = [resolve(list(siblings)) for siblings in cases][::-1]
        for seed in ("1", "2"):
            done = subprocess.run(
                [*PYTHON, "-c", _PROGRAM, self.name],
                input=repr(cases[::-1]),
                env=os.environ | {"PYTHONHASHSEED": seed, "PYTHONPATH": os.pathsep.join(sys.path)},
                capture_output=True,
                text=True,
                timeout=120,
                check=False,
            )
            assert done.returncode == 0, done.stderr
            assert ast.literal_eval(done.stdout) == results

    @checks(Rule.IDEMPOTENT)
    def test_result_stays_beside_itself(self, resolve: Resolver, cases: list[list[bytes]]) -> None:
        """Two clients that read the same siblings may both write the result back."""
        for siblings in cases:
            result = resolve(list(siblings))
            assert resolve([result, result]) == result, f"of {siblings}"

    @checks(Rule.IDEMPOTENT)
    def test_result_stays_beside_its_siblings(self, resolve: Resolver, cases: list[list[bytes]]) -> None:
        """A result that is written back may meet old siblings, which a slow replica still has."""
        for siblings in cases:
            result = resolve(list(siblings))
            assert resolve([result, *siblings]) == result, f"of {siblings}"

    @checks(Rule.DUPLICATES)
    def test_repeated_write_changes_no_result(self, resolve: Resolver, cases: list[list[bytes]]) -> None:
        """A client repeats a write whose outcome is unknown, and so may leave the same value twice."""
        for siblings in cases:
            assert resolve([siblings[0], *siblings]) == resolve(list(siblings)), f"of {siblings}"


def _takes(resolve: Resolver, values: Sequence[bytes]) -> bool:
    try:
        resolve(list(values))
    except Exception:  # noqa: BLE001
        return False
    return True
