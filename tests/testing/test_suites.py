"""How ``sadik.testing`` exports the conformance suites."""

from __future__ import annotations

import inspect
import subprocess
import sys
from pathlib import Path

import pytest

import sadik.testing
from sadik.testing.suites.rules import BrokenRule, checks


def test_clusters_need_no_pytest():
    code = "import sys; sys.modules['pytest'] = None; from sadik.testing import *; Cluster"
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize("name", sadik.testing._SUITES)
def test_suite_has_tests(name):
    assert [member for member in dir(getattr(sadik.testing, name)) if member.startswith("test_")]


@pytest.mark.parametrize("name", sadik.testing._SUITES)
def test_each_check_names_a_rule_that_the_manual_states(name):
    suite = getattr(sadik.testing, name)
    tests = [test for member, test in vars(suite).items() if member.startswith("test_")]
    assert [test.__name__ for test in tests if "@checks(Rule." not in inspect.getsource(test)] == []
    page = " ".join((Path(__file__).parents[2] / "docs/study/extending.md").read_text().split())
    assert [rule for rule in inspect.getmodule(suite).Rule if rule not in page] == []


@pytest.mark.parametrize("error", [AssertionError, OSError, pytest.fail.Exception])
def test_failure_names_the_innermost_rule_and_its_cause(error):
    with (
        pytest.raises(BrokenRule, match=r"^the plug-in breaks this rule: Inner\.\n\w+: cause$"),
        checks("Outer."),
        checks("Inner."),
    ):
        raise error("cause")


def test_skipped_check_breaks_no_rule():
    with pytest.raises(pytest.skip.Exception), checks("Rule."):
        pytest.skip()


def test_unknown_suite_is_an_import_error():
    with pytest.raises(ImportError, match="NoSuite"):
        from sadik.testing import NoSuite  # noqa: F401
