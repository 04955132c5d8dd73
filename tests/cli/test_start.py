"""Real starts of ``sadik-node``: each operator mistake gives one error line and one exit code."""

from __future__ import annotations

import os
import socket
import subprocess
import sys

import pytest

from tests.system.cluster_harness import lone_node

pytestmark = pytest.mark.deep


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A running node ``amber`` of the cluster ``forest``, created with 64 partitions."""
    directory = tmp_path_factory.mktemp("start") / "data"
    options = ["--node-id", "amber", "--cluster", "forest", "--partitions", "64"]
    running = lone_node(directory, options)
    yield running
    if running.running:
        running.kill()


@pytest.fixture(scope="module")
def stopped(tmp_path_factory):
    """The data directory of a stopped node that was created with the same options."""
    directory = tmp_path_factory.mktemp("stopped") / "data"
    options = ["--node-id", "amber", "--cluster", "forest", "--partitions", "64"]
    once = lone_node(directory, options)
    assert once.stop() == 0, once.log_tail()
    return str(directory)


def start(directory, *options):
    """Return the exit code and standard error of a start that fails."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("SADIK_")}
    command = [sys.executable, "-m", "sadik.cli.node", "--data", str(directory)]
    for listener in ("--resp", "--http", "--peer"):
        command += [listener, "127.0.0.1:0"]
    command += options
    result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
    assert result.stdout == ""
    return result.returncode, result.stderr


def is_one_line(text):
    return text.startswith("sadik-node: ") and text.count("\n") == 1 and "Traceback" not in text


def test_ready_line_names_what_was_bound(node):
    """Scripts and users read the ports from it, especially after binding port 0."""
    assert node.resp_port
    assert node.http_port
    assert "node=amber cluster=forest" in node.ready_line


def test_directory_in_use_is_code_3(node):
    """Two processes on one log would destroy it."""
    code, text = start(node.directory)
    assert (code, is_one_line(text)) == (3, True), text
    assert str(node.directory) in text


@pytest.mark.parametrize("listener", ["--resp", "--http"])
def test_taken_port_is_code_5_and_releases_the_directory(node, tmp_path, listener):
    """The error names the address, and the failed start must not block the next one."""
    directory = str(tmp_path / "data")
    code, text = start(directory, listener, f"127.0.0.1:{node.resp_port}")
    assert (code, is_one_line(text)) == (5, True), text
    assert str(node.resp_port) in text
    if listener == "--resp":
        assert lone_node(directory).stop() == 0


@pytest.mark.parametrize(("option", "value"), [("--cluster", "desert"), ("--partitions", "128")])
def test_other_cluster_name_or_partition_count_is_code_4(stopped, option, value):
    """A directory of another cluster or node is left alone."""
    code, text = start(stopped, option, value)
    assert (code, is_one_line(text)) == (4, True), text
    assert value in text


def test_restart_needs_no_flags(stopped):
    """The options that the data directory was created with need not be repeated."""
    again = lone_node(stopped)
    assert "node=amber cluster=forest" in again.ready_line
    assert again.stop() == 0, again.log_tail()
    assert "Traceback" not in again.log.read_text()


def test_impossible_directory_is_code_6(tmp_path):
    """The error names the path that cannot be a directory."""
    (tmp_path / "file").write_text("")
    code, text = start(tmp_path / "file" / "data")
    assert (code, is_one_line(text)) == (6, True), text
    assert str(tmp_path / "file") in text


def test_sigterm_ends_open_connections_and_is_code_0(tmp_path):
    """A stop by a service manager is a clean shutdown, even if clients stay connected."""
    node = lone_node(tmp_path / "data")
    with node.connect(), socket.create_connection(("127.0.0.1", node.http_port)):
        assert node.command(b"SET", b"key", b"value") == b"+OK"
        assert node.stop() == 0, node.log_tail()
    assert "Traceback" not in node.log.read_text()
