"""``sadik record`` at real nodes: one trace of all of them, its ends, and who may ask for it."""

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
    with Cluster(2, options=["--zone", "east"]) as made:
        yield made


@pytest.fixture
def meanwhile(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[Callable[[], object]], None]]:
    """Names what happens once all nodes record. SIGINT works even if pytest runs as a background job."""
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
        ran = sadik("record", str(path), "--node", cluster.nodes["n1"].http)
        assert (ran.code, "has 3 requests" in ran.out, "ended by a signal" in ran.out) == (0, True, True)
        lines = {line.operation: line for line in read_trace(str(path), 10).lines}
        assert [
            (one.client[:3], one.value_bytes, one.site) for one in map(lines.get, ("set", "get", "delete"))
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
    told = json.loads(
        sadik("record", str(path), option, value, "--json", "--node", cluster.nodes["n2"].http).out
    )
    assert told["ended"] == f"its limit of {limit}"
    assert (told["bytes"], told["requests"]) == (path.stat().st_size, path.read_text().count("\n") - 1)
    assert told["seconds"] <= 0.31 or limit != "time"
    assert told["requests"] < 2000 or limit == "time"
    assert 4000 < told["bytes"] <= 4096 or limit != "bytes"


def test_the_loss_of_a_node_ends_the_trace_and_keeps_the_file(
    sadik, cluster, meanwhile, tmp_path: Path
) -> None:
    meanwhile(lambda: cluster.kill("n2"))
    try:
        ran = sadik("record", str(tmp_path / "one.csv"), "--node", cluster.nodes["n1"].http)
        assert (ran.code, "the lost connection to n2" in ran.out, (tmp_path / "one.csv").exists()) == (
            0,
            True,
            True,
        )
        meanwhile(lambda: None)
        ran = sadik(
            "record", str(tmp_path / "other.csv"), "--time", "1ms", "--node", cluster.nodes["n1"].http
        )
        assert (ran.code, "omits the requests of n2" in ran.err) == (0, True)
    finally:
        cluster.restart()


def test_a_refusal_of_one_node_ends_the_traces_of_the_others(sadik, cluster, tmp_path: Path) -> None:
    first, second = (Remote(Address.parse(node.http)) for node in cluster.nodes.values())
    order = {"salt": "0" * 32}
    name = second.post("/v1/trace", order)["trace"]
    ran = sadik("record", str(tmp_path / "trace.csv"), "--node", cluster.nodes["n1"].http)
    second.ask("DELETE", "/v1/trace", query={"trace": name})
    assert (ran.code, "n2 is already recording" in ran.err, list(tmp_path.iterdir())) == (1, True, [])
    first.ask("DELETE", "/v1/trace", query={"trace": first.post("/v1/trace", order)["trace"]})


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
        told = json.loads(sadik(*words, "--secret-file", str(secret), "--json").out)
        assert (told["requests"], len(told["processor_ms"])) == (20, 2)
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
    ran = sadik("record", *words)
    assert (ran.code, text in ran.err) == (2, True), ran.err
    assert [(path.name, path.read_text()) for path in tmp_path.iterdir()] == [("there.csv", "kept")]
