"""Each command that Sadik prints works when it is pasted, and goes to the same cluster."""

from __future__ import annotations

import ast
import os
import re
import subprocess
from pathlib import Path

import pytest

import sadik as package
from sadik.cli.backup.restore_counts import RestoreCounts
from sadik.cli.main import command
from sadik.cli.session import COMMAND_START, RemoteCommand
from sadik.features.keyspace.scattering import together_command
from sadik.shell import quoted
from tests.cli.scripted_node import MEMBERS, PLAN, Answer, problem, values

NAMES = [
    b"carts",
    b"my carts",
    b"-x",
    b"a:b/c%2F*",
    b"it's $HOME!",
    b"`id`",
    b"a  b\n\\",
    "é".encode(),
    b"\xffa",
]
SAFE_FIELDS = re.compile(
    r"(quoted|quoted_path|operand)\(.*\)|_?key_words(\(.*\))?|' --all' \* everywhere"
    # Names of nodes and of plans, which have no special characters.
    r"|' '\.join\((nodes|names|stopped|planned|missing)\)|node_of\(node\)|members|command|planned"
)


def pasted(text):
    """Return the arguments that a shell passes for a printed command."""
    script = b'sadik() { printf "%s\\0" "$@"; }; ' + text.encode()
    output = subprocess.run(["bash", "-c", script], capture_output=True, check=True).stdout
    return [os.fsdecode(word) for word in output.split(b"\0")[:-1]]


def messages():
    """Yield the location and text of each string that can be printed at run time, with fields in braces."""
    for path in Path(package.__file__).parent.rglob("*.py"):
        # The simulator only reads messages.
        if "sadik " not in (source := path.read_text()) or path.parent.parent.name == "sim":
            continue
        waiting = [ast.parse(source)]
        while waiting:
            node = waiting.pop()
            if isinstance(node, ast.JoinedStr | ast.Constant):
                parts = node.values if isinstance(node, ast.JoinedStr) else [node]
                texts = (
                    str(part.value) if isinstance(part, ast.Constant) else f"{{{ast.unparse(part.value)}}}"
                    for part in parts
                )
                yield f"{path.name}:{node.lineno}", "".join(texts)
            elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
                waiting += ast.iter_child_nodes(node)


def test_every_command_in_a_message_can_get_options_and_quotes_its_names():
    program = command()
    commands = {name: program.get_command(None, name) for name in program.list_commands(None)}
    remote = [
        "bucket",
        "user",
        *(name for name, subcommand in commands.items() if isinstance(subcommand, RemoteCommand)),
    ]
    found = []
    for location, text in messages():
        starts = {match.end() for match in COMMAND_START.finditer(text.replace("sadik {", "sadik x"))}
        for match in re.finditer(rf"\b(sadik) (?:{'|'.join(remote)}|\{{)[^`]*", text):
            # A string that is only a command gets its backticks from its caller.
            if match.start() and match.end(1) not in starts:
                found.append(f"{location}: put `{match[0]}` between backticks")
            fields = re.findall(r"\{(.*?)\}", match[0])
            found += [
                f"{location}: quote {field} with sadik.shell"
                for field in fields
                if not SAFE_FIELDS.fullmatch(field)
            ]
    assert not found, "\n".join(found)


@pytest.mark.parametrize("name", NAMES)
def test_printed_commands_reach_the_same_node_bucket_and_key(sadik, scripted, monkeypatch, tmp_path, name):
    monkeypatch.setenv("SADIK_NODE", "127.0.0.1:1")
    (secret := tmp_path / "my  secret").write_text("a-long-secret-text")
    options, word = ["--node", scripted.address, "--secret-file", str(secret)], os.fsdecode(name)
    wrong_type = problem(409, "WRONGTYPE", "", path="/v1/hashes/b/k", holds="hash")
    scripted.answer = lambda request: {"PUT": wrong_type, "GET": values(b"v")}.get(
        request.method, Answer(204)
    )
    error = sadik("put", *options, "--bucket", word, "--", word, "value").err
    assert "a-long-secret-text" not in error
    for printed in re.findall(r"`(.*?)`", error):
        sadik(*pasted(printed))
    assert [request.method for request in scripted.asked] == ["PUT", "GET", "DELETE"]
    assert len({(request.path, request.headers["authorization"]) for request in scripted.asked}) == 1

    scripted.answer = lambda request: Answer(document={})
    assert sadik(*options, *pasted(together_command(name))).code == 0
    assert scripted.asked[-1].path.split("/")[-1] == scripted.asked[0].path.split("/")[-1]


@pytest.mark.parametrize("name", NAMES)
def test_restore_names_its_backup_and_the_flushed_bucket(name):
    counts = RestoreCounts(hidden=1, flushed=[name.decode(errors="replace")])
    *_, printed = counts.left_out("-my backup", [b"other", name])
    assert pasted(printed) == ["import", "./-my backup", "--from-bucket", os.fsdecode(name)]


def test_name_with_a_nul_byte_is_escaped_and_not_truncated():
    assert quoted(b"carts\0old") == "carts%00old"


def test_printed_commands_include_the_node_option_and_are_not_wrapped(sadik, scripted, monkeypatch):
    monkeypatch.setenv("COLUMNS", "40")
    node_down = {
        "level": "warning",
        "text": "n3 is down",
        "advice": "Run `sadik leave n3` and `sadik remove n3`",
    }
    scripted.on("GET", "/v1/overview", {"troubles": [node_down], "nodes": []})
    scripted.on("GET", "/v1/members", MEMBERS)
    scripted.on("GET", "/v1/layout/plan", PLAN)
    scripted.on("DELETE", "/v1/kv/0/key", Answer(204))
    scripted.on("GET", "/v1/status", problem(503, "UNAVAILABLE", "see `sadik doctor`"))
    for arguments, printed in {
        "doctor": "remove n3`",
        "members": "remove n3`",
        "plan": "commit 3\n",
        "delete key": "get key`",
        "status": "doctor`",
        "commit soon": "plan`",
    }.items():
        node = ["--node", scripted.address]
        for words in ([*node, *arguments.split()], ["--node", "127.0.0.1:1", *arguments.split(), *node]):
            assert f"sadik --node {scripted.address} {printed}" in "".join(sadik(*words)[1:])
        # The same shell still has SADIK_NODE.
        assert f"sadik {printed}" in "".join(sadik(*arguments.split())[1:])


def test_terminal_shows_names_shell_quoted(sadik, on_terminal, scripted):
    scripted.on("GET", "/v1/buckets", {"buckets": ["carts", "my%20carts", "%FF"]})
    assert on_terminal("bucket", "list").out == "carts\n'my carts'\n$'\\xff'\n"
    assert sadik("bucket", "list").out == "carts\nmy carts\n\\xff\n"
    scripted.on("GET", "/v1/users", {"users": [{"name": "shop", "read": ["shop%3A*"]}]})
    assert "'shop:*'" in sadik("user", "list").out
