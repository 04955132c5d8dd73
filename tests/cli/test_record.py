"""``sadik record`` against real nodes: one merged trace, how a recording ends, and who may start one."""

from __future__ import annotations

import gzip
import json
import os
import signal
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from sadik.cli import record
from sadik.cli.remote import Remote
from sadik.settings import Address
from sadik.study.traces import read_trace
from sadik.testing import Cluster
from tests.system.cluster_harness import Cluster as Processes
from tests.system.cluster_harness import encode, read_reply, wait_until

SECRET = b"0123456789abcdef"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(2, options=["--zone", "east"]) as nodes:
        yield nodes


@pytest.fixture
def meanwhile(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[Callable[[], object]], None]]:
    """Sets an action to run once all nodes are recording. SIGINT works even if pytest is a background job."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    follow = record._follow

    def plan(work: Callable[[], object]) -> None:
        monkeypatch.setattr(record, "_follow", lambda *arguments: (work(), follow(*arguments))[1])

    yield plan
    signal.signal(signal.SIGINT, before)


def send(address: str, *commands: bytes) -> None:
    host, _, port = address.rpartition(":")
    with socket.create_connection((host, int(port)), 30) as client, client.makefile("rb") as replies:
        client.sendall(b"".join(encode(*command.split()) for command in commands))
        assert not any(read_reply(replies).startswith(b"-") for _ in commands)


def test_one_trace_has_the_requests_of_all_nodes_in_order(sadik, cluster, meanwhile, tmp_path: Path) -> None:
    def work() -> None:
        send(cluster.addresses[1], b"SET customer:17 private")
        send(cluster.addresses[0], b"GET customer:17", b"DEL other")
        os.kill(os.getpid(), signal.SIGINT)

    meanwhile(work)
    hashes = []
    for path in (tmp_path / "one.csv", tmp_path / "other.csv.gz"):
        result = sadik("record", str(path), "--node", cluster.nodes["n1"].http)
        assert (result.code, "has 3 requests" in result.out, "ended by a signal" in result.out) == (
            0,
            True,
            True,
        )
        lines = {line.operation: line for line in read_trace(str(path), 10).lines}
        assert [
            (line.client[:3], line.value_bytes, line.site)
            for line in map(lines.get, ("set", "get", "delete"))
        ] == [*(("n2:", 7, "east"), ("n1:", 7, "east"), ("n1:", 0, "east"))]
        assert lines["set"].key == lines["get"].key != lines["delete"].key
        hashes.append(lines["set"].key)
    assert hashes[0] != hashes[1]
    text = gzip.decompress(path.read_bytes())
    assert (b"customer" in text, b"private" in text) == (False, False)
    times = [line.split(b",")[0] for line in text.splitlines()[1:]]
    assert times == sorted(times)


@pytest.mark.parametrize(
    ("option", "value", "limit"),
    [
        ("--bytes", "4KiB", "bytes"),
        ("--processor-time", "1ms", "processor time"),
        ("--time", "300ms", "time"),
    ],
)
def test_each_limit_ends_the_trace(sadik, cluster, meanwhile, tmp_path: Path, option, value, limit) -> None:
    meanwhile(lambda: [send(address, *[b"GET k"] * 2000) for address in cluster.addresses])
    path = tmp_path / "trace.csv"
    summary = json.loads(
        sadik("record", str(path), option, value, "--json", "--node", cluster.nodes["n2"].http).out
    )
    assert summary["ended"] == f"its limit of {limit}"
    assert (summary["bytes"], summary["requests"]) == (path.stat().st_size, path.read_text().count("\n") - 1)
    assert summary["seconds"] <= 0.31 or limit != "time"
    assert summary["requests"] < 2000 or limit == "time"
    assert 4000 < summary["bytes"] <= 4096 or limit != "bytes"


def test_the_loss_of_a_node_ends_the_trace_and_keeps_the_file(
    sadik, cluster, meanwhile, tmp_path: Path
) -> None:
    meanwhile(lambda: cluster.kill("n2"))
    try:
        result = sadik("record", str(tmp_path / "one.csv"), "--node", cluster.nodes["n1"].http)
        assert (result.code, "the lost connection to n2" in result.out, (tmp_path / "one.csv").exists()) == (
            0,
            True,
            True,
        )
        meanwhile(lambda: None)
        result = sadik(
            "record", str(tmp_path / "other.csv"), "--time", "1ms", "--node", cluster.nodes["n1"].http
        )
        assert (result.code, "omits the requests of n2" in result.err) == (0, True)
    finally:
        cluster.restart()


def test_a_refusal_of_one_node_ends_the_traces_of_the_others(sadik, cluster, tmp_path: Path) -> None:
    first, second = (Remote(Address.parse(node.http)) for node in cluster.nodes.values())
    body = {"salt": "0" * 32}
    name = second.post("/v1/trace", body)["trace"]
    result = sadik("record", str(tmp_path / "trace.csv"), "--node", cluster.nodes["n1"].http)
    second.ask("DELETE", "/v1/trace", query={"trace": name})
    assert (result.code, "n2 is already recording" in result.err, list(tmp_path.iterdir())) == (1, True, [])
    first.ask("DELETE", "/v1/trace", query={"trace": first.post("/v1/trace", body)["trace"]})


def test_only_an_operator_records_and_all_processes_take_part(sadik, meanwhile, tmp_path: Path) -> None:
    secret, password = tmp_path / "secret", tmp_path / "password"
    secret.write_bytes(SECRET)
    password.write_text("a long password of ann")
    with Processes(tmp_path, 1, options=["--secret-file", str(secret), "--processes", "2"]) as nodes:
        node = nodes[0]
        node.secret = SECRET.decode()
        node.start()
        wait_until(node.ready, 30, "the node serves")
        account = {"action": "add", "name": "ann", "password": password.read_text(), "write": ["*"]}
        node.document("POST", "/v1/users", account)
        words = ("record", str(tmp_path / "trace.csv"), "--node", f"127.0.0.1:{node.http_port}")
        refused = sadik(*words, "--user", "ann", "--secret-file", str(password))
        assert (refused.code, "may not administer the cluster" in refused.err) == (1, True)
        assert (sadik(*words).code, (tmp_path / "trace.csv").exists()) == (1, False)

        def work() -> None:
            for _ in range(20):
                send(f"127.0.0.1:{node.resp_port}", b"AUTH " + SECRET, b"SET k v")
            os.kill(os.getpid(), signal.SIGTERM)

        meanwhile(work)
        summary = json.loads(sadik(*words, "--secret-file", str(secret), "--json").out)
        assert (summary["requests"], len(summary["processor_ms"])) == (20, 2)
        node.stop()


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["there.csv"], "there.csv already exists"),
        (["nowhere/new.csv"], "cannot write nowhere/new.csv"),
        (["new.csv", "--time", "60"], "--time needs a unit, as in 60s"),
        (["new.csv", "--time", "2d"], "--time must be"),
        (["new.csv", "--bytes", "1GB"], "--bytes must be"),
        (["new.csv", "--processor-time", "0s"], "--processor-time must be"),
    ],
)
def test_wrong_usage_changes_no_file(sadik, tmp_path: Path, monkeypatch, words: list[str], text: str) -> None:
    monkeypatch.chdir(tmp_path)
    Path("there.csv").write_text("kept")
    result = sadik("record", *words)
    assert (result.code, text in result.err) == (2, True), result.err
    assert [(path.name, path.read_text()) for path in tmp_path.iterdir()] == [("there.csv", "kept")]
