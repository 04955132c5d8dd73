"""``sadik demo``: how the cluster starts, is formed only once, and shuts down in every case."""

from __future__ import annotations

import contextlib
import json
import os
import re
import select
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from sadik.cli import launcher
from sadik.cli.demo_cluster import Demo
from sadik.cli.remote import Remote
from sadik.env.imports import PYTHON
from sadik.settings import Address

NODE = str(Path(__file__).with_name("scripted_demo_node.py"))
RUN = (
    "import asyncio, sys\n"
    "from sadik.cli.demo_cluster import Demo\n"
    "demo = Demo(3, sys.argv[1], int(sys.argv[2]), 'interval', (), program=(sys.executable, sys.argv[3]))\n"
    "sys.exit(asyncio.run(demo.run()))\n"
)
WAIT_S = 30


def free_ports(count, stride=10, width=4):
    """Return the base port of ``count`` groups of free ports."""
    # Stay below the ephemeral range, so that the system does not hand out one of these ports meanwhile.
    for base in range(20_000 + os.getpid() % 300 * 30, 32_000, 30):
        try:
            for port in (base + stride * group + offset for group in range(count) for offset in range(width)):
                socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        return base
    raise AssertionError("no free ports")


class DemoProcess:
    """A demo in a subprocess."""

    def __init__(self, directory, command=None, count=3):
        self.base_port = free_ports(count)
        command = command or [sys.executable, "-c", RUN, str(directory), str(self.base_port), NODE]
        command = [word.replace("BASE_PORT", str(self.base_port)) for word in command]
        environment = {**os.environ, "SADIK_SYNC": "always", "COLUMNS": "160"}
        self.process = subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment
        )
        self.text = {"out": "", "err": ""}

    def until(self, stream, pattern):
        """Read until the output contains the pattern, and return the match."""
        file = self.process.stdout if stream == "out" else self.process.stderr
        deadline = time.monotonic() + WAIT_S
        while not (found := re.search(pattern, self.text[stream])):
            readable, _, _ = select.select([file], [], [], max(0, deadline - time.monotonic()))
            piece = os.read(file.fileno(), 1 << 16) if readable else b""
            if not piece:
                self.process.kill()
                self.end()
                raise AssertionError(f"{pattern!r} did not appear: {self.text}")
            self.text[stream] += piece.decode()
        return found

    def pids(self):
        """Return the process ids of the nodes, from the printed table."""
        self.until("out", "Ctrl-C stops all nodes")
        return [int(line.split()[4]) for line in self.text["out"].splitlines() if re.match(r"n\d ", line)]

    def end(self):
        """Wait for the process, collect its remaining output, and return its exit code."""
        out, err = self.process.communicate(timeout=WAIT_S)
        self.text["out"] += out.decode()
        self.text["err"] += err.decode()
        return self.process.returncode


@pytest.fixture
def demo(tmp_path):
    """Starts demos in the test's directory, and kills those that still run when the test ends."""
    started = []

    def start(**more):
        started.append(DemoProcess(tmp_path, **more))
        return started[-1]

    yield start
    for running in started:
        if running.process.poll() is None:
            running.process.kill()
        running.process.wait()
        running.process.stdout.close()
        running.process.stderr.close()


def wait_gone(pids):
    """Wait until none of the processes is running. A zombie counts as gone."""
    deadline = time.monotonic() + WAIT_S
    for pid in pids:
        while time.monotonic() < deadline:
            try:
                state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
            except FileNotFoundError:
                break
            if state in "ZX":
                break
            time.sleep(0.01)
        else:
            raise AssertionError(f"process {pid} is still there")


def asked(directory, node="n1"):
    file = directory / node / "asked"
    return file.read_text().splitlines() if file.exists() else []


def mark(directory, node, word):
    (directory / node).mkdir(parents=True, exist_ok=True)
    (directory / node / word).touch()


def test_node_is_fully_described_by_its_command_line(tmp_path):
    """The printed command can be run by hand, because nothing else configures a node."""
    demo = Demo(3, "/d", 7379, "always", ("--log-level", "debug"), program=("sadik-node",))
    seeds = "127.0.0.1:7381,127.0.0.1:7391,127.0.0.1:7401"
    assert launcher.PROGRAM[: len(PYTHON)] == PYTHON
    assert " ".join(demo.command(demo.nodes[2])) == (
        "sadik-node --node-id n3 --host-label n3 --data /d/n3 --resp 127.0.0.1:7399 --http 127.0.0.1:7400 "
        f"--peer 127.0.0.1:7401 --seed-node {seeds} --resp-cluster 127.0.0.1:7402 "
        "--rejoin-wait-ms 0 --sync always --log-level debug"
    )


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--http", "127.0.0.1:1"], "--http cannot be overridden: the demo sets it for each node"),
        (["--secret-file", "/nowhere"], "--secret-file names a file that cannot be read"),
        (["--partitions", "3"], "partitions must be a power of two"),
        (["--nonsense"], "No such option '--nonsense'"),
    ],
)
def test_invalid_node_options_are_refused_before_any_node_starts(sadik, tmp_path, options, message):
    """Otherwise the error would appear only in three log files."""
    result = sadik("demo", "--data", str(tmp_path / "demo"), "--", *options)
    assert (result.code, message in result.err) == (2, True), result.err
    assert not (tmp_path / "demo").exists()


def test_new_cluster_is_joined_and_committed_once(demo, tmp_path):
    """The first start creates the layout. A restart leaves it alone, since an operator may have changed
    it."""
    first = demo()
    pids = first.pids()
    assert asked(tmp_path) == [
        'POST /v1/layout/stage {"action": "join", "node": "n1"}',
        'POST /v1/layout/stage {"action": "join", "node": "n2"}',
        'POST /v1/layout/stage {"action": "join", "node": "n3"}',
        'POST /v1/layout/commit {"version": 2, "force": false}',
    ]
    port = first.base_port
    assert f"127.0.0.1:{port + 20}" in first.text["out"]
    assert f"redis-cli -p {port} set greeting hello" in first.text["out"]
    first.process.send_signal(signal.SIGTERM)
    assert first.end() == 0
    wait_gone(pids)
    second = demo()
    second.pids()
    assert len(asked(tmp_path)) == 4
    second.process.send_signal(signal.SIGINT)
    assert second.end() == 0


def test_output_ends_with_the_dashboard_url_and_names_the_logs(demo, tmp_path):
    """Each node logs to its own file, and appends to it after a restart."""
    for run in (1, 2):
        running = demo()
        running.pids()
        running.until("out", rf"Dashboard: http://127.0.0.1:{running.base_port + 1}/\n")
        assert f"Logs: {tmp_path}/n*.log. " in running.text["out"]
        running.process.terminate()
        assert (running.end(), running.text["err"]) == (0, "")
        assert running.text["out"].endswith("/\n")
        for name in ("n1", "n2", "n3"):
            assert (tmp_path / f"{name}.log").read_text().count(f"sadik-node 0 ready: node={name}") == run


def test_sadik_environment_variables_do_not_reach_the_nodes(demo, tmp_path):
    """Each would be an option that the command line does not show."""
    demo().pids()
    assert "variables: []\n" in (tmp_path / "n3.log").read_text()


def test_refused_layout_change_is_reported_and_reverted(demo, tmp_path):
    """The existing nodes keep serving, and nothing stays staged."""
    mark(tmp_path, "n1", "refuse")
    running = demo()
    running.until("err", "n1, n2, n3 cannot join: partition 1 holds data")
    running.pids()
    assert asked(tmp_path)[-1].startswith("DELETE /v1/layout/stage")


def test_death_of_one_node_is_reported_and_the_others_keep_running(demo):
    """The demo neither restarts the node nor stops: the user wants to see how the others behave."""
    running = demo()
    pids = running.pids()
    os.kill(pids[1], signal.SIGKILL)
    notice = running.until(
        "err", r"node n2 has died \(SIGKILL\); the other nodes keep serving. Start it again:\n  (.*)\n"
    )
    assert "--node-id n2" in notice[1]
    for number in (0, 2):
        address = Address("127.0.0.1", running.base_port + 10 * number + 1)
        assert Remote(address).get("/ready") == {"status": "ready"}
    wait_gone([pids[1]])
    for pid in (pids[0], pids[2]):
        os.kill(pid, signal.SIGKILL)
    assert running.end() == 1
    assert "all nodes have exited" in running.text["err"]


def test_nodes_die_with_the_demo(demo):
    """Even after SIGKILL, the demo leaves no process behind, not even a paused node."""
    running = demo()
    pids = running.pids()
    os.kill(pids[2], signal.SIGSTOP)
    running.process.kill()
    running.process.wait()
    wait_gone(pids)


def test_paused_node_exits_at_the_first_signal(demo):
    """Users try SIGSTOP on a node, and shutdown must not hang on it."""
    running = demo()
    pids = running.pids()
    os.kill(pids[0], signal.SIGSTOP)
    running.process.send_signal(signal.SIGHUP)
    assert running.end() == 0
    assert "was killed" not in running.text["err"]
    wait_gone(pids)


def test_second_signal_does_not_wait(demo, tmp_path):
    """A second Ctrl-C kills the remaining nodes."""
    mark(tmp_path, "n2", "stubborn")
    running = demo()
    pids = running.pids()
    running.process.send_signal(signal.SIGINT)
    wait_gone([pids[0], pids[2]])
    running.process.send_signal(signal.SIGINT)
    assert running.end() == 0
    assert "node n2 was killed" in running.text["err"]
    wait_gone(pids)


def test_node_that_fails_to_start_stops_the_demo(demo, tmp_path):
    """The demo does not run a partial cluster. It prints the last line of the node's log as the reason."""
    mark(tmp_path, "n2", "fail")
    running = demo()
    assert running.end() == 1
    assert running.text["err"] == (
        "sadik: node n2 did not start (exit code 5): sadik-node: address is taken\n"
    )


def test_failure_to_form_the_cluster_stops_the_demo(demo, tmp_path):
    """The failure is reported in one line, and no node is left behind."""
    mark(tmp_path, "n1", "broken")
    running = demo()
    assert running.end() == 1
    assert "sadik: the cluster could not be formed: 127.0.0.1:" in running.text["err"]
    assert "Traceback" not in running.text["err"]


def test_data_path_that_is_a_file_is_refused(demo, tmp_path):
    """The error names the path, and no node runs."""
    (tmp_path / "file").touch()
    command = [sys.executable, "-c", RUN, str(tmp_path / "file"), "BASE_PORT", NODE]
    running = demo(command=command)
    assert running.end() == 1
    assert running.text["err"] == f"sadik: {tmp_path}/file: File exists\n"


def test_directory_of_a_single_node_is_refused(sadik, tmp_path):
    """The demo would not serve that node's data, and would mix its own files into it."""
    (tmp_path / "BIRTH").touch()
    result = sadik("demo", "--data", str(tmp_path))
    assert (result.code, "is the directory of a single node" in result.err) == (2, True)


@pytest.mark.deep
def test_early_write_does_not_keep_the_cluster_from_forming(demo, tmp_path):
    """Regression: the first node served alone until the layout was committed, and its data then blocked the
    commit."""
    words = [sys.executable, "-m", "sadik.cli.main", "demo", "--base-port", "BASE_PORT"]
    running = demo(command=[*words, "--data", str(tmp_path / "demo")])
    deadline = time.monotonic() + WAIT_S
    reply = b""
    while reply != b"+OK\r\n" and time.monotonic() < deadline:
        address = ("127.0.0.1", running.base_port)
        with contextlib.suppress(OSError), socket.create_connection(address, timeout=WAIT_S) as client:
            client.sendall(b"SET greeting hello\r\n")
            reply = client.recv(1000)
    assert reply == b"+OK\r\n"
    running.pids()
    layout = Remote(Address("127.0.0.1", running.base_port + 1)).get("/v1/layout")
    assert [item["node"] for item in layout["nodes"]] == ["n1", "n2", "n3"]


@pytest.mark.deep
def test_real_cluster_serves_and_survives_a_restart(demo, tmp_path):
    """End to end with the real program: any node answers, and a restart keeps the layout and the data."""
    words = [sys.executable, "-m", "sadik.cli.main", "demo", "--base-port", "BASE_PORT"]
    words += ["--data", str(tmp_path / "demo"), "--", "--partitions", "64"]

    def sadik(running, number, *arguments):
        node = f"127.0.0.1:{running.base_port + 10 * number + 1}"
        program = [sys.executable, "-m", "sadik.cli.main", "--node", node, *arguments]
        return subprocess.run(program, capture_output=True, text=True, timeout=60, check=True).stdout

    first = demo(command=words)
    pids = first.pids()
    context = sadik(first, 0, "put", "greeting", "hello").strip()
    assert sadik(first, 2, "get", "greeting") == "hello"
    sadik(first, 1, "put", "greeting", "bonjour", "--context", context)
    first.process.terminate()
    assert first.end() == 0
    wait_gone(pids)
    second = demo(command=words)
    second.pids()
    layout = json.loads(sadik(second, 2, "--json", "ring"))
    assert (layout["version"], layout["partitions"], len(layout["nodes"])) == (2, 64, 3)
    assert sadik(second, 0, "get", "greeting") == "bonjour"
    second.process.terminate()
    assert second.end() == 0


def test_node_starts_without_its_redis_cluster_port_if_that_is_taken(tmp_path, capsys):
    """Programs that start the demo may have kept only three ports free for each node."""
    demo = Demo(2, str(tmp_path), base := free_ports(2), "never")
    with socket.create_server(("127.0.0.1", base + 13)):
        demo._check_ports()
    assert ["--resp-cluster" in demo.command(node) for node in demo.nodes] == [True, False]
    assert "cannot open the Redis Cluster port" in capsys.readouterr().err
