"""How ``sadik.testing`` hands out the conformance suites."""

from __future__ import annotations

import subprocess
import sys

import pytest

import sadik.testing


def test_clusters_need_no_pytest():
    code = "import sys; sys.modules['pytest'] = None; from sadik.testing import *; Cluster"
    ended = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr


@pytest.mark.parametrize("name", sadik.testing._SUITES)
def test_suite_has_tests(name):
    assert [member for member in dir(getattr(sadik.testing, name)) if member.startswith("test_")]


def test_unknown_suite_is_an_import_error():
    with pytest.raises(ImportError, match="NoSuite"):
        from sadik.testing import NoSuite  # noqa: F401
