"""A node behind its HTTP address: whatever fails is told with whether anything may have been done."""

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
    """The commonest failure of all says which address it was."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
    ran = sadik("status", "--node", f"127.0.0.1:{port}")
    assert (ran.code, is_one_line(ran.err)) == (1, True)
    assert ran.err.startswith(f"sadik: 127.0.0.1:{port} cannot be reached: Connection refused. Is the node")


def test_unknown_host_is_one_line(sadik):
    """A name that does not resolve is no traceback."""
    ran = sadik("status", "--node", "nowhere.invalid:7380")
    assert ran.code == 1
    assert is_one_line(ran.err)
    assert "nowhere.invalid:7380 cannot be reached" in ran.err


@pytest.fixture
def another() -> Iterator[ScriptedNode]:
    """A second node of the cluster."""
    node = ScriptedNode()
    yield node
    node.close()


def test_next_node_is_asked_where_one_is_down(sadik, scripted, another):
    """Down, or not ready: it has done nothing. The one that has answered is asked further on."""
    down = "127.0.0.1:1"
    scripted.on("POST", "/v1/layout/stage", problem(503, "LOADING", "the node cannot serve data yet"))
    another.on("POST", "/v1/layout/stage", {"version": 2, "staged": [], "nodes": [], "partitions_moved": 0})
    another.on("GET", "/v1/status", {"node": "n2"})
    remote = Remote(Address.parse(down), others=[Address.parse(one.address) for one in (scripted, another)])
    assert remote.post("/v1/layout/stage", {})["version"] == 2
    assert remote.get("/v1/status") == {"node": "n2"}
    assert (len(scripted.asked), len(another.asked)) == (1, 2)
    ran = sadik("status", "--node", f"{down}, {another.address}")
    assert (ran.code, ran.out.split()) == (0, ["node", "n2"])


def test_what_may_have_been_done_is_never_asked_of_another(sadik, scripted, another):
    """A read without an answer is; a refusal is the cluster's."""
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
    ran = sadik("status", "--node", "127.0.0.1:1,127.0.0.1:2")
    assert (ran.code, is_one_line(ran.err)) == (1, True)
    assert "127.0.0.1:1 cannot be reached" in ran.err
    assert "127.0.0.1:2 cannot be reached" in ran.err


def test_order_for_one_node_goes_to_one(sadik, scripted, another):
    """Whichever answered first would leave the cluster."""
    ran = sadik("leave", "--final", "--node", f"{scripted.address},{another.address}")
    assert (ran.code, "give exactly one address in --node" in ran.err) == (2, True)
    assert scripted.asked == another.asked == []


def test_write_without_answer_is_code_3_and_a_read_is_not(sadik, scripted):
    """The connection was lost after the request went out: only a write leaves something unknown."""
    scripted.on("PUT", "/v1/kv/0/key", Answer(cut=True))
    scripted.on("GET", "/v1/kv/0/key", Answer(cut=True))
    scripted.on("POST", "/v1/layout/commit", Answer(cut=True))
    ran = sadik("put", "key", "value")
    assert ran.code == 3
    assert is_one_line(ran.err)
    assert "closed the connection without an answer; the request may have been applied" in ran.err
    assert sadik("commit", "2").code == 3
    ran = sadik("get", "key")
    assert (ran.code, "may have" in ran.err) == (1, False)


@pytest.mark.parametrize(("outcome", "code"), [("unknown", 3), ("refused", 1)])
def test_missed_quorum_tells_its_outcome_and_reasons(sadik, scripted, outcome, code):
    """Whether to try again depends on what happened, so the code and the line both say it."""
    members = {"required": 2, "received": 1, "replicas": [{"node": "n2", "reason": "node is down"}]}
    answer = problem(503, "UNAVAILABLE", "too few replicas answered", outcome=outcome, **members)
    scripted.on("PUT", "/v1/kv/0/key", answer)
    ran = sadik("put", "key", "value")
    assert ran.code == code
    told = "sadik: too few replicas answered (required 2, received 1; n2: node is down)"
    assert ran.err == told + ("; it may have been applied\n" if outcome == "unknown" else "\n")
    document = json.loads(sadik("--json", "put", "key", "value").out)
    assert (document["outcome"], document["received"]) == (outcome, 1)


def test_refusal_that_asked_nobody_counts_nobody(sadik, scripted):
    """As where a node may not make the first layout: there was no quorum to miss."""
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
    """Whoever answers at that address, the line is one, and no terminal obeys it."""
    scripted.on("GET", "/v1/layout/plan", answer)
    ran = sadik("plan")
    assert ran.code == 1
    assert is_one_line(ran.err)
    assert message in ran.err


def test_error_of_something_between_leaves_a_write_unknown(sadik, scripted):
    """A proxy's 502 does not say whether the node has done it."""
    scripted.on("PUT", "/v1/kv/0/key", Answer(502, body=b"bad gateway"))
    assert sadik("put", "key", "value").code == 3
    scripted.on("PUT", "/v1/kv/0/key", Answer(501, body=b"Unsupported method"))
    assert sadik("put", "key", "value").code == 1


@pytest.mark.parametrize("reads_all", [True, False])
@pytest.mark.parametrize("arguments", [["status"], ["put", "key", "value"], ["join", "n4"]])
def test_other_protocols_port_is_named_as_such(sadik, arguments, reads_all):
    """Giving the RESP address is the likeliest slip of all. That port closes on a POST without a word, maybe
    before it has read all of it, and nothing was done all the same.
    """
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
    ran = sadik(*arguments, "--node", f"127.0.0.1:{listener.getsockname()[1]}")
    thread.join()
    listener.close()
    assert (ran.code, is_one_line(ran.err)) == (1, True)
    assert "does not speak HTTP (--node must be a node's HTTP address)" in ran.err


def test_answer_that_does_not_come_is_given_up(sadik):
    """A node that hangs costs its user a bounded time, and a write's outcome stays open."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        remote = Remote(Address(*silent.getsockname()), timeout_s=0.05)
        with pytest.raises(RemoteError, match=r"did not answer in time$") as read:
            remote.get("/v1/status")
        with pytest.raises(RemoteError, match=r"in time; the request may have been applied$") as written:
            remote.post("/v1/leave", {})
    assert (read.value.maybe_applied, written.value.maybe_applied) == (False, True)


def test_answer_beyond_the_limit_is_refused(scripted):
    """Whatever answers at that address, its bytes do not fill this program's memory."""
    scripted.on("GET", "/v1/status", Answer(body=b"{" + b" " * 1000 + b"}"))
    host, port = scripted.address.split(":")
    address = Address(host, int(port))
    assert Remote(address, answer_bytes_max=1002).get("/v1/status") == {}
    with pytest.raises(RemoteError, match="sent more than 1001 bytes"):
        Remote(address, answer_bytes_max=1001).get("/v1/status")


def test_early_refusal_of_a_long_body_is_read(sadik, tmp_path):
    """A node may say no before it has read 64 MiB; its reason must not drown in a broken pipe."""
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
    ran = sadik("put", "key", "--file", str(file), "--node", f"127.0.0.1:{listener.getsockname()[1]}")
    thread.join()
    listener.close()
    assert (ran.code, ran.err) == (1, "sadik: a value takes at most 1024 bytes\n")
