"""The command line of ``sadik-node``: one line and one exit code for whatever goes wrong."""

from __future__ import annotations

import errno
import json
import os
import socket
import subprocess
import sys

import pytest
from click.testing import CliRunner

import sadik
from sadik.api.logs import announce
from sadik.cli.node import command, main
from sadik.cli.options import flag_of
from sadik.config import SETTINGS, LogConfig
from sadik.errors import (
    CorruptRecord,
    DirectoryLocked,
    InvalidRequest,
    StorageFailed,
    StorageFull,
    Unavailable,
    WrongFormat,
)


def refuse(config):
    raise AssertionError("the node must not be started")


def test_good_options_reach_the_node_once():
    """The node gets exactly the requested configuration, and its exit code becomes the program's."""
    seen = []
    code = main(
        ["--data", "/d", "--sync", "always", "--insecure", "--resp", "[::]:0"],
        environment={"SADIK_NODE_ID": "n1"},
        run=lambda config: seen.append(config) or 0,
    )
    (config,) = seen
    assert code == 0
    assert (config.data_directory, config.storage.sync, config.node_id) == ("/d", "always", "n1")
    assert str(config.resp.listen) == "[::]:0"


def test_flag_overrides_an_environment_variable():
    """--no-insecure wins over SADIK_INSECURE=1."""
    seen = []
    assert (
        main(["--no-insecure"], environment={"SADIK_INSECURE": "1"}, run=lambda c: seen.append(c) or 0) == 0
    )
    assert not seen[0].insecure


@pytest.mark.parametrize(
    ("arguments", "environment", "message"),
    [
        (["--rsep", "x"], {}, "No such option '--rsep'"),
        (["--sync"], {}, "Option '--sync' requires an argument"),
        (["serve"], {}, "Got unexpected extra argument (serve)"),
        (["--sync", "often"], {}, "--sync must be one of always, interval, never, not 'often'"),
        (["--resp", "::1:7379"], {}, "--resp needs brackets around an IPv6 address"),
        (["--partitions", "100"], {}, "partitions must be a power of two, not 100"),
        (["--value-bytes-max", "1TiB"], {}, "--value-bytes-max must be 1 to 256MiB"),
        (["--seed-node", "other"], {}, "--seed-node must be HOST:PORT, not 'other'"),
        (["--resp", "0.0.0.0:0"], {}, "resp 0.0.0.0:0 can be reached from other machines"),
        (["--config", "/nowhere"], {}, "--config: cannot read /nowhere: No such file or directory"),
        ([], {"SADIK_CONFIG": "/nowhere"}, "--config: cannot read /nowhere: No such file or directory"),
        ([], {"SADIK_SINC": "always"}, "unknown environment variable SADIK_SINC; did you mean SADIK_SYNC?"),
        (["--secret", "x"], {}, "No such option '--secret'; did you mean --secret-file?"),
        ([], {"SADIK_SYNC": "often"}, "SADIK_SYNC must be one of always, interval, never, not 'often'"),
    ],
)
def test_bad_options_print_one_line_and_exit_with_2(arguments, environment, message, capsys):
    """A service manager shows one line, so that line must say it all."""
    assert main(arguments, environment=environment, run=refuse) == 2
    output, error = capsys.readouterr()
    assert output == ""
    assert error.startswith(f"sadik-node: {message}")
    assert error.count("\n") == 1


@pytest.mark.parametrize(
    ("error", "code", "message"),
    [
        (InvalidRequest("node_id is taken"), 2, "node_id is taken"),
        (DirectoryLocked("/d is in use"), 3, "/d is in use"),
        (WrongFormat("/d has format 9"), 4, "/d has format 9"),
        (OSError(errno.EADDRINUSE, "address 127.0.0.1:7379 is taken"), 5, "address 127.0.0.1:7379 is taken"),
        (OSError(errno.EADDRNOTAVAIL, "no such address"), 5, "no such address"),
        (PermissionError(errno.EACCES, "port 80 needs privileges"), 5, "port 80 needs privileges"),
        (
            socket.gaierror(socket.EAI_NONAME, "unknown name"),
            5,
            "cannot resolve a listen address: ",
        ),
        (PermissionError(errno.EACCES, "Permission denied", "/d/log"), 6, "Permission denied: /d/log"),
        (OSError(errno.EIO, "Input/output error"), 6, "Input/output error"),
        (OSError(errno.EROFS, "Read-only file system", "/d"), 6, "Read-only file system: /d"),
        (StorageFull("no room"), 6, "no room"),
        (StorageFailed("sync failed"), 6, "sync failed"),
        (CorruptRecord("birth record"), 6, "birth record"),
        (Unavailable("why"), 1, "why"),
        (KeyError("x\ny"), 1, "internal error: KeyError: "),
        (KeyboardInterrupt(), 130, "interrupted"),
    ],
)
def test_failures_have_codes_and_one_line(error, code, message, capsys):
    """Each cause that an operator handles differently has its own exit code, and none prints a traceback."""

    def run(config):
        raise error

    assert main([], environment={}, run=run) == code
    text = capsys.readouterr().err
    assert text.startswith(f"sadik-node: {message}")
    assert text.count("\n") == 1


def test_traceback_is_printed_at_log_level_debug(capsys):
    def run(config):
        raise RuntimeError("a bug")

    assert main(["--log-level", "debug"], environment={}, run=run) == 1
    text = capsys.readouterr().err
    assert "Traceback" in text
    assert text.endswith("sadik-node: internal error: RuntimeError: a bug\n")


def test_help_names_every_option_with_its_default():
    """--help is complete, because it is made from the same table as the options."""
    result = CliRunner().invoke(command(), ["--help"], terminal_width=100)
    assert result.exit_code == 0
    text = " ".join(result.output.split())
    for name, option in SETTINGS.items():
        assert f"{flag_of(name)} " in text
        if option.default not in (None, (), False):
            assert f"default: {option.spell(option.default)}" in text
        assert f"{option.group}:" in text
    offsets = [text.index(f"{group}:") for group in ("Node", "Redis protocol (RESP)", "HTTP", "General")]
    assert offsets == sorted(offsets)


def invoke(*arguments, **environment):
    clean = {name: value for name, value in os.environ.items() if not name.startswith("SADIK_")}
    return subprocess.run(
        [sys.executable, "-m", "sadik.cli.node", *arguments],
        env=clean | environment,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def test_version_is_that_of_the_package():
    result = invoke("--version")
    assert (result.returncode, result.stdout) == (0, f"sadik-node {sadik.__version__}\n")


def test_process_reports_a_bad_variable():
    """End to end in a real process: the variable, the error line and the exit code."""
    result = invoke(SADIK_RESP="7379")
    assert (result.returncode, result.stdout) == (2, "")
    assert result.stderr == "sadik-node: SADIK_RESP must be HOST:PORT, not '7379'\n"


def test_help_does_not_load_the_server():
    """The answer to --help should not wait for libraries that only a running node needs."""
    code = (
        "import sys; from sadik.cli.node import main; main(['--version'])\n"
        "print(sorted({'asyncio', 'aiohttp', 'uvloop', 'numpy', 'sadik.api'} & set(sys.modules)))"
    )
    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True
    )
    assert result.stdout.splitlines()[-1] == "[]"


def test_every_line_of_a_json_log_is_json(tmp_path):
    """Regression: the ready line and the line with the reason for exiting were plain text."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        arguments = ["--log-format", "json", "--data", str(tmp_path / "data"), "--peer", "127.0.0.1:0"]
        arguments += ["--http", "127.0.0.1:0", "--resp", address]
        ended = subprocess.run(
            [sys.executable, "-m", "sadik.cli.node", *arguments],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
    last = json.loads(ended.stderr.splitlines()[-1])
    assert (ended.returncode, last["level"]) == (5, "error")
    assert last["message"].startswith(f"sadik-node: cannot listen on {address}: address already in use")


def test_ready_line_is_logged_at_every_log_level(capfd):
    announce("sadik-node ready: node=n1", LogConfig(format="json", level="error"))
    announce("sadik-node ready: node=n1", LogConfig(level="error"))
    first, second = capfd.readouterr().err.splitlines()
    assert json.loads(first)["message"] == second == "sadik-node ready: node=n1"
