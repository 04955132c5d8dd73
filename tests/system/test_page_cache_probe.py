"""A node that cannot tell which records are in the page cache logs that once, and the doctor explains it."""

from __future__ import annotations

import os

import pytest

from tests.system.cluster_harness import UNPRIVILEGED, ClusterNode, lone_node, wait_until
from tests.system.recipes.settings import DEPLOY, filter_of

pytestmark = pytest.mark.deep

WARNING = "reads block all clients"


def findings(node: ClusterNode) -> list[str]:
    problems = node.document("GET", "/v1/overview")["troubles"]
    return [f"{problem['text']}. {problem['advice']}" for problem in problems if WARNING in problem["text"]]


@pytest.mark.parametrize(("remedy", "warnings"), [("", 1), ("SystemCallFilter=mincore\n", 0)])
def test_a_unit_without_mincore_is_reported_until_the_remedy_is_applied(tmp_path, remedy, warnings):
    unit = (DEPLOY / "sadik.service").read_text().replace(" mincore\n", "\n") + remedy
    node = lone_node(tmp_path / "data", [], *filter_of(unit, kills=False))
    try:
        assert node.log.read_text().count(WARNING) == warnings
        assert ["add SystemCallFilter=mincore" in text for text in findings(node)] == [True] * warnings
        assert (node.command(b"SET", b"key", b"value"), node.command(b"GET", b"key")) == (b"+OK", b"value")
    finally:
        node.stop()
    assert node.log.read_text().count(WARNING) == warnings


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change a file's owner")
def test_a_segment_owned_by_another_user_is_reported_until_the_owner_is_restored(tmp_path):
    node = lone_node(tmp_path / "data", [], *UNPRIVILEGED)
    try:
        assert findings(node) == []
        segment = min(node.directory.glob("log/*.segment"))
        segment.chmod(0o644)
        os.chown(segment, 1, 1)
        [finding] = wait_until(lambda: findings(node), 90, "the doctor warns")
        assert f"neither owns nor may write {segment}. " in finding
        assert "chown -R" in finding
        os.chown(segment, 0, 0)
        wait_until(lambda: not findings(node), 90, "the warning ends")
    finally:
        node.stop()
    assert node.log.read_text().count(WARNING) == 1
