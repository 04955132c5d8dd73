"""Requests to a node's HTTP address: every failure says whether the request may have been applied."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Iterator

import pytest

from sadik.cli.remote import Remote, RemoteError
from sadik.settings import Address
from tests.cli.scripted_node import Answer, ScriptedNode, is_one_line, problem


def test_unreachable_node_is_one_line_and_code_1(sadik):
    """The message for this most common failure names the address."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
    result = sadik("status", "--node", f"127.0.0.1:{port}")
    assert (result.code, is_one_line(result.err)) == (1, True)
    assert result.err.startswith(
        f"sadik: 127.0.0.1:{port} cannot be reached: Connection refused. Is the node"
    )


def test_unknown_host_is_one_line(sadik):
    """A name that does not resolve causes no traceback."""
    result = sadik("status", "--node", "nowhere.invalid:7380")
    assert result.code == 1
    assert is_one_line(result.err)
    assert "nowhere.invalid:7380 cannot be reached" in result.err


@pytest.fixture
def another() -> Iterator[ScriptedNode]:
    """A second node of the cluster."""
    node = ScriptedNode()
    yield node
    node.close()


def test_request_fails_over_to_the_next_node(sadik, scripted, another):
    """A node that is down or not ready has applied nothing. Later requests go to the node that answered."""
    down = "127.0.0.1:1"
    scripted.on("POST", "/v1/layout/stage", problem(503, "LOADING", "the node cannot serve data yet"))
    another.on("POST", "/v1/layout/stage", {"version": 2, "staged": [], "nodes": [], "partitions_moved": 0})
    another.on("GET", "/v1/status", {"node": "n2"})
    remote = Remote(Address.parse(down), others=[Address.parse(node.address) for node in (scripted, another)])
    assert remote.post("/v1/layout/stage", {})["version"] == 2
    assert remote.get("/v1/status") == {"node": "n2"}
    assert (len(scripted.asked), len(another.asked)) == (1, 2)
    result = sadik("status", "--node", f"{down}, {another.address}")
    assert (result.code, result.out.split()) == (0, ["node", "n2"])


def test_request_that_may_have_been_applied_never_fails_over(sadik, scripted, another):
    """An unanswered read does fail over. A refusal does not, because it holds for the whole cluster."""
    both = f"{scripted.address},{another.address}"
    scripted.on("PUT", "/v1/kv/0/key", Answer(cut=True))
    scripted.on("GET", "/v1/status", Answer(cut=True))
    scripted.on("GET", "/v1/members", problem(403, "NOPERM", "no"))
    another.on("GET", "/v1/status", {"node": "n2"})
    assert sadik("put", "key", "value", "--node", both).code == 3
    assert sadik("members", "--node", both).code == 1
    assert another.asked == []
    assert sadik("status", "--node", both).out.split() == ["node", "n2"]


def test_all_nodes_that_are_down_are_named(sadik):
    result = sadik("status", "--node", "127.0.0.1:1,127.0.0.1:2")
    assert (result.code, is_one_line(result.err)) == (1, True)
    assert "127.0.0.1:1 cannot be reached" in result.err
    assert "127.0.0.1:2 cannot be reached" in result.err


def test_final_leave_requires_exactly_one_address(sadik, scripted, another):
    """Otherwise whichever node answered first would leave the cluster."""
    result = sadik("leave", "--final", "--node", f"{scripted.address},{another.address}")
    assert (result.code, "give exactly one address in --node" in result.err) == (2, True)
    assert scripted.asked == another.asked == []


def test_unanswered_write_exits_with_3_and_an_unanswered_read_with_1(sadik, scripted):
    """The connection is lost after the request was sent, so only a write has an unknown outcome."""
    scripted.on("PUT", "/v1/kv/0/key", Answer(cut=True))
    scripted.on("GET", "/v1/kv/0/key", Answer(cut=True))
    scripted.on("POST", "/v1/layout/commit", Answer(cut=True))
    result = sadik("put", "key", "value")
    assert result.code == 3
    assert is_one_line(result.err)
    assert "closed the connection without an answer; the request may have been applied" in result.err
    assert sadik("commit", "2").code == 3
    result = sadik("get", "key")
    assert (result.code, "may have" in result.err) == (1, False)


@pytest.mark.parametrize(("outcome", "code"), [("unknown", 3), ("refused", 1)])
def test_missed_quorum_reports_its_outcome_and_reasons(sadik, scripted, outcome, code):
    """The exit code and the message both give the outcome, which tells a caller if a retry is safe."""
    members = {"required": 2, "received": 1, "replicas": [{"node": "n2", "reason": "node is down"}]}
    answer = problem(503, "UNAVAILABLE", "too few replicas answered", outcome=outcome, **members)
    scripted.on("PUT", "/v1/kv/0/key", answer)
    result = sadik("put", "key", "value")
    assert result.code == code
    message = "sadik: too few replicas answered (required 2, received 1; n2: node is down)"
    assert result.err == message + ("; it may have been applied\n" if outcome == "unknown" else "\n")
    document = json.loads(sadik("--json", "put", "key", "value").out)
    assert (document["outcome"], document["received"]) == (outcome, 1)


def test_refusal_without_a_quorum_prints_no_replica_counts(sadik, scripted):
    """For example, a node that may not create the first layout has no quorum to miss."""
    scripted.on("POST", "/v1/layout/commit", problem(503, "UNAVAILABLE", "not here", required=0, received=0))
    assert sadik("commit", "2").err == "sadik: not here\n"


@pytest.mark.parametrize(
    ("answer", "message"),
    [
        (problem(401, "NOAUTH", "this node wants its secret"), "requires authentication; give --secret-file"),
        (
            problem(404, "NOROUTE", "nothing lives here"),
            "does not support this request; is it running an older version?",
        ),
        (problem(409, "ERR", "the plan has\nchanged \x1b[31m"), "sadik: the plan has changed ?[31m\n"),
        (Answer(200, body=b"<html>"), "does not respond like a Sadik node"),
        (Answer(200, ["list"]), "does not respond like a Sadik node"),
        (Answer(403, body=b"proxy says no"), "answers 403 Forbidden"),
    ],
)
def test_refusals_are_one_line_and_code_1(sadik, scripted, answer, message):
    """Whatever server answers, the error is one line with control characters replaced."""
    scripted.on("GET", "/v1/layout/plan", answer)
    result = sadik("plan")
    assert result.code == 1
    assert is_one_line(result.err)
    assert message in result.err


def test_proxy_error_leaves_the_outcome_of_a_write_unknown(sadik, scripted):
    """A proxy's 502 does not say whether the node has applied the write."""
    scripted.on("PUT", "/v1/kv/0/key", Answer(502, body=b"bad gateway"))
    assert sadik("put", "key", "value").code == 3
    scripted.on("PUT", "/v1/kv/0/key", Answer(501, body=b"Unsupported method"))
    assert sadik("put", "key", "value").code == 1


@pytest.mark.parametrize("reads_all", [True, False])
@pytest.mark.parametrize("arguments", [["status"], ["put", "key", "value"], ["join", "n4"]])
def test_resp_port_is_reported_as_not_speaking_http(sadik, arguments, reads_all):
    """Giving the RESP address is the most likely mistake. That port closes the connection silently on a POST,
    possibly before it has read the whole request, but it has applied nothing."""
    listener = socket.create_server(("127.0.0.1", 0))

    def answer() -> None:
        for _ in range(2 if arguments[0] == "join" else 1):
            client, _ = listener.accept()
            with client:
                if client.recv(4, socket.MSG_PEEK) != b"POST":
                    client.recv(1 << 16)
                    client.sendall(b"-ERR unknown command 'GET'\r\n")
                elif reads_all:
                    client.recv(1 << 16)

    thread = threading.Thread(target=answer)
    thread.start()
    result = sadik(*arguments, "--node", f"127.0.0.1:{listener.getsockname()[1]}")
    thread.join()
    listener.close()
    assert (result.code, is_one_line(result.err)) == (1, True)
    assert "does not speak HTTP (--node must be a node's HTTP address)" in result.err


def test_request_to_a_hung_node_times_out(sadik):
    """The outcome of a write that times out is unknown."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        remote = Remote(Address(*silent.getsockname()), timeout_s=0.05)
        with pytest.raises(RemoteError, match=r"did not answer in time$") as read:
            remote.get("/v1/status")
        with pytest.raises(RemoteError, match=r"in time; the request may have been applied$") as written:
            remote.post("/v1/leave", {})
    assert (read.value.maybe_applied, written.value.maybe_applied) == (False, True)


def test_response_beyond_the_size_limit_is_refused(scripted):
    """No server can exhaust the memory of the CLI."""
    scripted.on("GET", "/v1/status", Answer(body=b"{" + b" " * 1000 + b"}"))
    host, port = scripted.address.split(":")
    address = Address(host, int(port))
    assert Remote(address, answer_bytes_max=1002).get("/v1/status") == {}
    with pytest.raises(RemoteError, match="sent more than 1001 bytes"):
        Remote(address, answer_bytes_max=1001).get("/v1/status")


def test_early_refusal_of_a_long_body_is_read(sadik, tmp_path):
    """A node may refuse before it has read 64 MiB. A broken pipe must not hide its reason."""
    listener = socket.create_server(("127.0.0.1", 0))
    body = b'{"detail": "a value takes at most 1024 bytes", "code": "LIMIT"}'

    def answer() -> None:
        client, _ = listener.accept()
        with client:
            client.recv(1000)
            client.sendall(b"HTTP/1.1 422 No\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
            client.shutdown(socket.SHUT_WR)
            while client.recv(1 << 20):
                pass

    thread = threading.Thread(target=answer)
    thread.start()
    file = tmp_path / "value"
    file.write_bytes(b"x" * (1 << 24))
    result = sadik("put", "key", "--file", str(file), "--node", f"127.0.0.1:{listener.getsockname()[1]}")
    thread.join()
    listener.close()
    assert (result.code, result.err) == (1, "sadik: a value takes at most 1024 bytes\n")
