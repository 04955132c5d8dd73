"""A running node loses access to its files: the doctor warns, and the next start names the file and a fix."""

from __future__ import annotations

import pytest

from sadik.cli.node import EXIT_STORAGE
from tests.system.cluster_harness import UNPRIVILEGED, ClusterNode, free_ports, wait_until
from tests.system.processes import options

pytestmark = pytest.mark.deep


@pytest.mark.parametrize(
    ("arguments", "pattern"),
    [
        (options(2), "process-2/log/*.segment"),
        (["--engine", "lmdb"], "hints/data.mdb"),
    ],
)
def test_a_file_without_permissions_is_reported_before_and_at_the_next_start(tmp_path, arguments, pattern):
    node = ClusterNode("n1", tmp_path / "n1", *free_ports(3), options=arguments, wrapper=UNPRIVILEGED).start()

    def findings() -> list[str]:
        problems = node.document("GET", "/v1/overview")["troubles"]
        return [problem["text"] for problem in problems if "permission" in problem["text"]]

    try:
        path = wait_until(lambda: min(node.directory.glob(pattern), default=None), 60, "the file exists")
        assert findings() == []
        path.chmod(0)
        expected = f"Node n1 would fail to restart: it has no permission to open {path}"
        assert wait_until(findings, 90, "the doctor warns") == [expected]
        node.stop()
        node.start(wait=False)
        wait_until(lambda: f"Permission denied: {path}. " in node.log.read_text(), 60, "the start fails")
        assert "chown -R" in node.log.read_text()
        assert node.process.wait(60) == EXIT_STORAGE
    finally:
        node.stop()
