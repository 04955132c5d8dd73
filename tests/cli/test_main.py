"""The ``sadik`` program as a whole: help, failures and exit codes."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import click
import pytest

import sadik as package
from sadik.cli.main import command as program
from sadik.cli.main import main
from sadik.cli.remote import Remote
from sadik.cli.session import RemoteCommand
from tests.cli.scripted_node import MEMBERS, Answer, is_one_line


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["statsu"], "No such command 'statsu'"),
        (["status", "--nod", "x"], "No such option '--nod'"),
        (["status", "--node", "7380"], "--node must be HOST:PORT, not '7380'"),
        (["status", "--node", "127.0.0.1:0"], "the port in --node must not be 0"),
        (["status", "--secret-file", "/nowhere"], "--secret-file names a file that cannot be read: /nowhere"),
        (["commit"], "Missing argument 'PLAN'"),
        (["commit", "two"], "Invalid value for 'PLAN'"),
        (["weight", "n1", "0"], "Invalid value for 'CAPACITY'"),
        (["repair", "--partition", "-1"], "Invalid value for '--partition'"),
        (["leave"], "give either NODE or --final"),
        (["leave", "n1", "--final"], "give either NODE or --final"),
        (["join", "n4", "--replaces", "n3", "--capacity", "5"], "--capacity cannot be used with --replaces"),
        (["put", "key"], "give either a VALUE or --file"),
        (["put", "key", "value", "--file", "x"], "give either a VALUE or --file"),
        (["put", "key", "--file", "/nowhere"], "--file: cannot read /nowhere: No such file"),
        (["put", "key", "value", "-w", "0"], "Invalid value for '-w'"),
        (
            ["put", "key", "value", "-c", "gr\u00fcn"],
            "invalid --context: expected the ASCII token printed by an earlier read",
        ),
        (["get", ""], "the bucket name and the key must not be empty"),
        (["demo", "--nodes", "0"], "Invalid value for '--nodes'"),
        (["demo", "--base-port", "65530"], "--base-port 65530 is too high for 3 nodes"),
        (["demo", "--sync", "often"], "Invalid value for '--sync'"),
    ],
)
def test_usage_error_is_one_line_exits_with_2_and_sends_no_request(sadik, scripted, arguments, message):
    """A typo must not reach the cluster."""
    result = sadik(*arguments)
    assert (result.code, result.out) == (2, "")
    assert is_one_line(result.err)
    assert message in result.err
    assert scripted.asked == []


def test_failures_are_json_too(sadik):
    """With --json the output is JSON, even if no node could be reached."""
    result = sadik("status", "--json", "--node", "127.0.0.1:1")
    document = json.loads(result.out)
    assert (document["code"], document["outcome"]) == ("UNREACHABLE", "refused")
    assert is_one_line(result.err)


def test_unwritable_output_is_a_one_line_error(scripted):
    """Standard output is on a full disk: the write was applied, but its context is lost."""
    scripted.on("PUT", "/v1/kv/0/key", Answer(204, headers={"X-Sadik-Context": "abc"}))
    command = [sys.executable, "-m", "sadik.cli.main", "--node", scripted.address, "put", "key", "value"]
    with open("/dev/full", "wb") as full:
        result = subprocess.run(
            command, stdout=full, stderr=subprocess.PIPE, text=True, timeout=60, check=False
        )
    assert result.stderr == "sadik: cannot write the output: No space left on device\n"
    assert result.returncode == 3


def test_bare_program_shows_its_commands(sadik):
    """The first thing anyone types."""
    result = sadik()
    assert result.code == 0
    for name in (
        *("status", "members", "ring", "plan", "commit", "join", "leave", "weight", "get", "put", "delete"),
        *("explain", "hints", "repair", "demo"),
    ):
        assert f"\n  {name} " in result.out


def test_every_command_has_help(sadik):
    """Commands that contact a node also list the shared options."""

    def check(item, *path):
        result = sadik(*path, "--help")
        assert result.code == 0, path
        assert item.help.split()[0] in result.out, path
        if isinstance(item, RemoteCommand) or path in (("status",), ("get",), ("repair",)):
            assert "--node HOST:PORT" in result.out, path
        if isinstance(item, click.Group):
            context = click.Context(item)
            for name in item.list_commands(context):
                check(item.get_command(context, name), *path, name)

    check(program())


def invoke(*arguments, **environment):
    clean = {name: value for name, value in os.environ.items() if not name.startswith("SADIK_")}
    command = [sys.executable, "-m", "sadik.cli.main", *arguments]
    return subprocess.run(
        command, env=clean | environment, capture_output=True, text=True, timeout=60, check=False
    )


def test_non_ascii_characters_are_escaped_on_an_ascii_terminal(scripted):
    """An ASCII-only locale must not cause a traceback."""
    scripted.on("GET", "/v1/status", {"node": "n\u00f6"})
    result = invoke("--node", scripted.address, "status", PYTHONIOENCODING="ascii")
    assert (result.returncode, result.stdout.strip()) == (0, r"node  n\xf6")


def test_version_is_that_of_the_package():
    result = invoke("--version")
    assert (result.returncode, result.stdout) == (0, f"sadik {package.__version__}\n")


def test_broken_pipe_prints_no_error(scripted):
    """``sadik members | head -0`` exits silently."""
    scripted.on("GET", "/v1/members", {"members": MEMBERS["members"] * 3000})
    environment = {name: value for name, value in os.environ.items() if not name.startswith("SADIK_")}
    command = [sys.executable, "-m", "sadik.cli.main", "--json", "--node", scripted.address, "members"]
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        process.stdout.close()
        assert process.stderr.read() == b""
        assert process.wait(60) == 1


def test_program_does_not_load_the_server():
    """A command line that waits for a server's libraries feels broken."""
    code = (
        "import sys; from sadik.cli.main import main; main(['--version'])\n"
        "print(sorted({'aiohttp', 'uvloop', 'numpy', 'sadik.api', 'sadik.node'} & set(sys.modules)))"
    )
    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True
    )
    assert result.stdout.splitlines()[-1] == "[]"


def test_interrupt_is_one_line(sadik, scripted, monkeypatch):
    """Ctrl-C prints no traceback."""

    def interrupted(*arguments, **more):
        raise KeyboardInterrupt

    monkeypatch.setattr(Remote, "get", interrupted)
    result = sadik("status")
    assert (result.code, result.err.strip()) == (130, "sadik: interrupted")
    assert main(["--version"]) == 0
