"""How every command that contacts a node fails if the node is absent or refuses the request."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator

import pytest

from sadik.cli import cluster, values
from tests.cli.scripted_node import Answer, problem

ARGUMENTS = {
    "get": ["key"],
    "put": ["key", "value"],
    "delete": ["key"],
    "explain": ["key"],
    "join": ["n4"],
    "leave": ["n3"],
    "replace": ["n3", "n4"],
    "weight": ["n3", "50"],
    "commit": ["3"],
    "can-stop": ["n3"],
    "remove": ["n3"],
}
COMMANDS = [command.name for command in (*values.COMMANDS, *cluster.COMMANDS)]


@pytest.fixture
def foreign_server() -> Iterator[str]:
    """A server that speaks another protocol. Like Redis, it closes the connection silently on a POST."""
    listener = socket.create_server(("127.0.0.1", 0))

    def answer() -> None:
        while True:
            try:
                client, _ = listener.accept()
            except OSError:
                return
            with client:
                request = client.recv(1 << 16)
                if not request.startswith(b"POST"):
                    client.sendall(b"-ERR unknown command\r\n")
                elif request.endswith(b"\r\n\r\n") and b"Content-Length: 0" not in request:
                    # Closing the socket with unread bytes would reset the connection.
                    client.recv(1 << 16)

    thread = threading.Thread(target=answer)
    thread.start()
    yield f"127.0.0.1:{listener.getsockname()[1]}"
    listener.shutdown(socket.SHUT_RDWR)
    listener.close()
    thread.join()


def fails_in_one_line(result, message):
    assert (result.code, result.out) == (1, "")
    assert result.err.count("\n") == 1
    assert message in result.err


@pytest.mark.parametrize("name", COMMANDS)
def test_missing_node_and_other_services_get_specific_errors(sadik, scripted, foreign_server, name):
    """The error is one line with the cause and advice. Exit code 1 means that nothing was changed."""
    command = [name, *ARGUMENTS.get(name, [])]
    fails_in_one_line(sadik(*command, "--node", "127.0.0.1:1"), "Connection refused. Is the node running?")
    fails_in_one_line(
        sadik(*command, "--node", foreign_server), "does not speak HTTP (--node must be a node's HTTP"
    )
    scripted.answer = lambda request: Answer(404 if request.method == "GET" else 501, body=b"<html>")
    fails_in_one_line(sadik(*command), "unlike a Sadik node; is it the HTTP address of a node")


@pytest.mark.parametrize("name", COMMANDS)
def test_refusal_by_a_node_is_reported_with_its_reason(sadik, scripted, tmp_path, name):
    """The node requires a secret, rejects the given one, or is still starting."""
    command = [name, *ARGUMENTS.get(name, [])]
    scripted.answer = lambda request: problem(401, "NOAUTH", "this node wants its secret")
    fails_in_one_line(sadik(*command), "requires authentication; give --secret-file")
    file = tmp_path / "secret"
    file.write_text('"correct horse battery"')
    message = "rejects this secret, which has quotes around it"
    fails_in_one_line(sadik(*command, "--secret-file", str(file)), message)
    scripted.answer = lambda request: problem(503, "LOADING", "the node cannot serve data", outcome="refused")
    fails_in_one_line(sadik(*command), "sadik: the node cannot serve data")
