"""Options that all commands share: the node, the secret and the output format."""

from __future__ import annotations

import base64
import json

from tests.cli.scripted_node import MEMBERS


def test_precedence_of_the_node_option(sadik, scripted, monkeypatch):
    """An option after the command overrides one before it, which overrides the environment variable."""
    scripted.on("GET", "/v1/status", {"node": "n1"})
    assert sadik("status").code == 0
    monkeypatch.setenv("SADIK_NODE", "127.0.0.1:1")
    assert sadik("status").code == 1
    assert sadik("--node", scripted.address, "status").code == 0
    assert sadik("--node", "127.0.0.1:2", "status", "--node", scripted.address).code == 0


def test_node_may_be_given_as_an_http_url(sadik, scripted):
    """As copied from a browser, or with a line ending left by an env file."""
    scripted.on("GET", "/v1/status", {"node": "n1"})
    for node in (f"http://{scripted.address}", f"HTTP://{scripted.address}/", f"{scripted.address}\r"):
        assert sadik("status", "--node", node).code == 0
    result = sadik("status", "--node", f"https://{scripted.address}/")
    assert (result.code, "it does not speak TLS" in result.err) == (1, True)
    result = sadik("status", "--node", f"redis://{scripted.address}/")
    assert (result.code, "--node must be HOST:PORT or http://HOST:PORT, not" in result.err) == (2, True)


def test_variables_may_come_from_an_env_file(sadik, scripted, monkeypatch, tmp_path):
    """Docker keeps the quotes, and a CLI that runs in the container sees the same variables."""
    scripted.on("GET", "/v1/status", {"node": "n1"})
    (tmp_path / "secret").write_text("0123456789abcdef")
    monkeypatch.setenv("SADIK_NODE", f'"{scripted.address}"')
    monkeypatch.setenv("SADIK_SECRET_FILE", f"'{tmp_path}/secret'\r")
    assert sadik("status").code == 0


def test_tables_for_people_and_json_for_programs(sadik, scripted):
    """--json prints the node's own document, whether it comes before or after the command."""
    scripted.on("GET", "/v1/members", MEMBERS)
    assert json.loads(sadik("--json", "members").out) == MEMBERS
    assert json.loads(sadik("members", "--json").out) == MEMBERS
    assert "alive" in sadik("members").out


def test_secret_may_contain_any_bytes(sadik, scripted, tmp_path):
    """A secret is the raw content of a file, so its encoding in a header must preserve it."""
    secret = b"\xff\x00 colon: and space "
    file = tmp_path / "secret"
    file.write_bytes(secret + b"\n")
    scripted.on("GET", "/v1/status", {})
    assert sadik("status", "--secret-file", str(file)).code == 0
    scheme, _, credentials = scripted.asked[0].headers["authorization"].partition(" ")
    assert (scheme, base64.b64decode(credentials).partition(b":")[2]) == ("Basic", secret)
