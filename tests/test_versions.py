"""This build has a version that no release has had, and CHANGELOG.md lists each release since 0.4.0."""

from __future__ import annotations

import re
from pathlib import Path

import sadik
from tests.system.versions import ROOT, UPGRADED_IN_TURN, UPGRADED_TOGETHER, unpack

HEADINGS = re.findall(r"^## (.*)$", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
RELEASE = re.compile(r"(\d+\.\d+\.\d+) \(commit (\w+)\)")
EARLIER_RELEASES = re.compile(r"numbered (\S+): the first \(commit (\w+)\) and the second \(commit (\w+)\)")


def releases() -> dict[str, str]:
    """The version of each released commit, the latest first."""
    found = [RELEASE.fullmatch(heading) for heading in HEADINGS[1:]]
    assert all(found), f"each section of CHANGELOG.md but the first names its commit: {HEADINGS}"
    return {match[2]: match[1] for match in found}


def numbers(version: str) -> list[int]:
    return [int(part) for part in version.split(".")]


def test_this_version_is_later_than_each_release() -> None:
    assert HEADINGS[0] == sadik.__version__, "after a release, begin a new section with a new version"
    assert numbers(sadik.__version__) > max(map(numbers, releases().values()))


def test_the_upgrade_from_the_latest_release_is_tested() -> None:
    assert [*releases()][: len(UPGRADED_IN_TURN)] == [*UPGRADED_IN_TURN]


def test_each_release_is_listed_with_the_version_that_it_reports(tmp_path: Path) -> None:
    upgrading = (ROOT / "docs" / "upgrading.md").read_text()
    version, *commits = EARLIER_RELEASES.search(upgrading).groups()
    listed = releases() | dict.fromkeys(commits, version)
    for commit in UPGRADED_IN_TURN + UPGRADED_TOGETHER:
        unpack(commit, tmp_path, "sadik/__init__.py")
        assert f'\n__version__ = "{listed[commit]}"\n' in (tmp_path / "sadik/__init__.py").read_text()
