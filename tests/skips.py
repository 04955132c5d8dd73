"""The reasons for which CI may skip a test. With ``--strict-skips`` any other skip is a failure."""

from __future__ import annotations

from collections.abc import Generator
from fnmatch import fnmatchcase

import pytest

ALLOWED = (
    # The test does not apply.
    "the engine is not persistent",
    "the file system keeps its files in memory",
    # CI leaves these tools out, because each serves one or two tests.
    "feast is not installed",
    "musl-gcc is not installed",
    "could not import 'kubernetes_validate'*",
    # A container may lack the permission to mount, and CI may not run as root.
    "only root can change a file's owner",
    "mounting is not permitted",
    # A package registry is unreachable, which says nothing about the change.
    "a library cannot be fetched: *",
)


def judge(report: pytest.CollectReport | pytest.TestReport) -> None:
    """Turn a skip into a failure, unless its reason is allowed."""
    if not report.skipped or hasattr(report, "wasxfail"):
        return
    reason = report.longrepr[2].removeprefix("Skipped: ")
    if not any(fnmatchcase(reason, pattern) for pattern in ALLOWED):
        report.outcome = "failed"
        report.longrepr = f"skipped for a reason that tests/skips.py does not allow: {reason}"


class StrictSkips:
    """A plugin that judges the skips of tests and of whole files."""

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        judge(report := (yield))
        return report

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_make_collect_report(self) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
        judge(report := (yield))
        return report
