"""Every command that asks a node, at an address where there is none, or one that refuses."""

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
def stranger() -> Iterator[str]:
    """A server of another protocol; it closes on a POST without a word, as Redis does."""
    listener = socket.create_server(("127.0.0.1", 0))

    def answer() -> None:
        while True:
            try:
                client, _ = listener.accept()
            except OSError:
                return
            with client:
                asked = client.recv(1 << 16)
                if not asked.startswith(b"POST"):
                    client.sendall(b"-ERR unknown command\r\n")
                elif asked.endswith(b"\r\n\r\n") and b"Content-Length: 0" not in asked:
                    # Closed with unread bytes, the socket would reset the connection.
                    client.recv(1 << 16)

    thread = threading.Thread(target=answer)
    thread.start()
    yield f"127.0.0.1:{listener.getsockname()[1]}"
    listener.shutdown(socket.SHUT_RDWR)
    listener.close()
    thread.join()


def fails_in_one_line(ran, message):
    assert (ran.code, ran.out) == (1, "")
    assert ran.err.count("\n") == 1
    assert message in ran.err


@pytest.mark.parametrize("name", COMMANDS)
def test_missing_node_and_other_services_are_named(sadik, scripted, stranger, name):
    """One line with the cause and what to do, and code 1: nothing was changed."""
    command = [name, *ARGUMENTS.get(name, [])]
    fails_in_one_line(sadik(*command, "--node", "127.0.0.1:1"), "Connection refused. Is the node running?")
    fails_in_one_line(
        sadik(*command, "--node", stranger), "does not speak HTTP (--node must be a node's HTTP"
    )
    scripted.answer = lambda asked: Answer(404 if asked.method == "GET" else 501, body=b"<html>")
    fails_in_one_line(sadik(*command), "unlike a Sadik node; is it the HTTP address of a node")


@pytest.mark.parametrize("name", COMMANDS)
def test_refusal_of_a_node_is_told_in_its_words(sadik, scripted, tmp_path, name):
    """It wants a secret, or another one; or it is starting."""
    command = [name, *ARGUMENTS.get(name, [])]
    scripted.answer = lambda asked: problem(401, "NOAUTH", "this node wants its secret")
    fails_in_one_line(sadik(*command), "requires authentication; give --secret-file")
    file = tmp_path / "secret"
    file.write_text('"correct horse battery"')
    message = "rejects this secret, which has quotes around it"
    fails_in_one_line(sadik(*command, "--secret-file", str(file)), message)
    scripted.answer = lambda asked: problem(503, "LOADING", "the node cannot serve data", outcome="refused")
    fails_in_one_line(sadik(*command), "sadik: the node cannot serve data")
