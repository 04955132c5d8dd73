"""The measured times decide which tests are quick, and quick.txt keeps the decision."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests import quick
from tests.measuring import Measurement, entries_of, limit_for, total_s

NAMES = st.lists(st.sampled_from(["a", "key", "is"]), min_size=1, max_size=3).map("_".join)
TIMES = st.lists(st.sampled_from([0.001, 0.05, 0.2]), max_size=6)


@st.composite
def measurements(draw: st.DrawFn) -> Measurement:
    times_s = draw(TIMES)
    return Measurement(
        draw(NAMES), times_s, max(1, len(times_s) + draw(st.integers(0, 1))), draw(st.booleans())
    )


FILES = st.lists(measurements(), min_size=1, max_size=12, unique_by=lambda one: one.name)


def test_every_component_has_quick_tests() -> None:
    components = {path.parent.name for path in quick.TESTS.parent.glob("sadik/*/__init__.py")}
    files = filter(quick.has_quick_tests, quick.TESTS.rglob("test_*.py"))
    assert components - {path.relative_to(quick.TESTS).parts[0] for path in files} == set()


@given(FILES)
def test_the_table_gives_back_the_choice_of_each_case(tests: list[Measurement]) -> None:
    text = quick.table_text(quick.Table(0.1, {"test_some.py": entries_of(tests, 0.1)}))
    entries = quick.read_table(text).files.get("test_some.py", {})
    for test in tests:
        cases = [quick.Case("test_some.py", test.name, number) for number in range(test.cases)]
        found = [
            case.number for case in cases if quick.is_quick_case(case, entries, test.is_quick_unmeasured)
        ]
        assert found == list(range(test.quick_cases(0.1)))


def test_the_cheapest_tests_fill_the_budget() -> None:
    tests = [Measurement(str(ms), [ms / 1000], 1, ms % 2 == 0) for ms in (150, 1, 20, 100)]
    limit_s = limit_for(tests, budget_s=0.13)
    assert [test.quick_cases(limit_s) for test in tests] == [0, 1, 1, 1]
    assert total_s(tests, limit_s) == pytest.approx(0.121)


MEASURED = """
import subprocess, threading, pytest

def test_cheap(): ...

def test_computes():
    while True: ...

def test_waits():
    threading.Event().wait()

def test_starts_a_program():
    subprocess.run(["true"])

def test_fails():
    raise AssertionError

@pytest.mark.parametrize("is_cheap", [True, True, False, True])
def test_cases(is_cheap):
    while not is_cheap: ...
"""
MEASURE = """
import pytest
from tests.measuring import Measurer
pytest.main([], plugins=[measurer := Measurer()])
print({test.name: len(test.times_s) for tests in measurer.files.values() for test in tests})
"""


@pytest.mark.deep
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_measuring_ends_each_test_that_is_not_quick(tmp_path: Path) -> None:
    (tmp_path / "test_some.py").write_text(MEASURED)
    environment = os.environ | {"PYTHONPATH": str(quick.TESTS.parent)}
    printed = subprocess.check_output(
        [sys.executable, "-c", MEASURE], cwd=tmp_path, env=environment, text=True
    )
    expected = {"cheap": 1, "computes": 0, "waits": 0, "starts_a_program": 0, "fails": 0, "cases": 2}
    assert printed.splitlines()[-1] == str(expected)
