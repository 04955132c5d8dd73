"""The program ``sadik`` as a whole: where it asks, how it fails, and its exit codes."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

import sadik as package
from sadik.cli.main import main
from sadik.cli.remote import Remote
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
def test_wrong_usage_is_one_line_and_code_2_and_asks_nobody(sadik, scripted, arguments, message):
    """A slip must not reach the cluster."""
    ran = sadik(*arguments)
    assert (ran.code, ran.out) == (2, "")
    assert is_one_line(ran.err)
    assert message in ran.err
    assert scripted.asked == []


def test_failures_are_json_too(sadik):
    """A program that asked for JSON gets it, also where no node could say anything."""
    ran = sadik("status", "--json", "--node", "127.0.0.1:1")
    document = json.loads(ran.out)
    assert (document["code"], document["outcome"]) == ("UNREACHABLE", "refused")
    assert is_one_line(ran.err)


def test_answer_that_nobody_can_take_is_one_line(scripted):
    """Standard output on a full disk: the write was done, and its context is lost."""
    scripted.on("PUT", "/v1/kv/0/key", Answer(204, headers={"X-Sadik-Context": "abc"}))
    command = [sys.executable, "-m", "sadik.cli.main", "--node", scripted.address, "put", "key", "value"]
    with open("/dev/full", "wb") as full:
        ran = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, timeout=60, check=False)
    assert ran.stderr == "sadik: cannot write the output: No space left on device\n"
    assert ran.returncode == 3


def test_bare_program_shows_its_commands(sadik):
    """The first thing anyone types."""
    ran = sadik()
    assert ran.code == 0
    for name in (
        *("status", "members", "ring", "plan", "commit", "join", "leave", "weight", "get", "put", "delete"),
        *("explain", "hints", "repair", "demo"),
    ):
        assert f"\n  {name} " in ran.out


def test_every_command_has_help(sadik):
    """--help works everywhere, with the shared options where a node is asked."""
    for name in ("status", "get", "repair"):
        ran = sadik(name, "--help")
        assert ran.code == 0
        assert "--node HOST:PORT" in ran.out


def invoke(*arguments, **environment):
    clean = {name: value for name, value in os.environ.items() if not name.startswith("SADIK_")}
    command = [sys.executable, "-m", "sadik.cli.main", *arguments]
    return subprocess.run(
        command, env=clean | environment, capture_output=True, text=True, timeout=60, check=False
    )


def test_terminal_without_the_letters_gets_their_numbers(scripted):
    """No traceback in a locale that knows ASCII alone."""
    scripted.on("GET", "/v1/status", {"node": "n\u00f6"})
    ran = invoke("--node", scripted.address, "status", PYTHONIOENCODING="ascii")
    assert (ran.returncode, ran.stdout.strip()) == (0, r"node  n\xf6")


def test_version_is_that_of_the_package():
    result = invoke("--version")
    assert (result.returncode, result.stdout) == (0, f"sadik {package.__version__}\n")


def test_reader_that_has_enough_is_no_error_message(scripted):
    """``sadik members | head -0`` ends in silence."""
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
    """Ctrl-C is no traceback."""

    def interrupted(*arguments, **more):
        raise KeyboardInterrupt

    monkeypatch.setattr(Remote, "get", interrupted)
    ran = sadik("status")
    assert (ran.code, ran.err.strip()) == (130, "sadik: interrupted")
    assert main(["--version"]) == 0
