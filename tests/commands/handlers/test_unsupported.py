"""Redis commands that Sadik does not support are refused with a reason."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from sadik.api.resp.commands import table
from sadik.api.resp.commands.introspection import with_subcommands
from sadik.commands.handlers import unsupported
from tests.api.resp_harness import Harness, Redis, decode


@pytest.mark.parametrize(
    ("command", "reply"),
    [
        (("FCALL", "f", "0"), "FCALL is not supported: use EVAL instead of functions"),
        (("SCRIPT", "debug", "yes"), "SCRIPT DEBUG is not supported: there are no debugging commands"),
        (
            ("WAITAOF", 0, 0, 0),
            "unknown command 'WAITAOF': use `--sync always` to fsync every write, or SAVE to fsync once",
        ),
        (("CLIENT", "Pause", "1"), "CLIENT PAUSE is not supported: clients cannot be paused"),
        (
            ("CLIENT", "MAINT_NOTIFICATIONS", "ON"),
            "CLIENT MAINT_NOTIFICATIONS is not supported: the node sends no maintenance notifications",
        ),
        (("CLUSTER", "SLOTS"), "This instance has cluster support disabled"),
        (("DEBUG", "SLEEP", 1), "DEBUG is not supported: there are no debugging commands"),
    ],
)
def test_unsupported_command_is_refused_with_its_reason(
    sadik: Harness, command: tuple[str | int, ...], reply: str
) -> None:
    """Always -ERR, and the connection stays open. Other replies make clients retry, load scripts or give
    up."""
    assert sadik(*command) == f"-ERR {reply}\r\n".encode()
    assert sadik("PING") == b"+PONG\r\n"


def test_no_command_is_both_implemented_and_refused() -> None:
    """A command that is added to the table must be removed from the refusals."""
    rows = [row for command in table.COMMANDS.values() for row in (command, *command.subcommands)]
    assert [row.name for row in rows if unsupported.refusal(row.name.encode().split(b"|")[:2])] == []


def reasons_in_the_manual() -> dict[str, str]:
    """Return the reasons in docs/redis.md, keyed by each command's name in COMMAND LIST."""
    page = (Path(__file__).parents[3] / "docs" / "redis.md").read_text()
    section = page.partition("\n## Commands that are refused\n")[2].partition("\n#")[0]
    return {
        f"{command}|{subcommand}".strip("|").lower(): reason
        for names, reason in re.findall(r"^\| (`.+`) \| (.+) \|$", section, re.MULTILINE)
        for command, subcommands in re.findall(r"`([^ `]+) ?([^`]*)`", names)
        for subcommand in subcommands.split("/")
    }


def test_each_redis_command_is_implemented_or_has_a_documented_reason(
    sadik: Harness, redis_7_2: Redis
) -> None:
    theirs = {name.decode() for name in decode(redis_7_2("COMMAND", "LIST"))}
    missing = theirs - {row.name for row in with_subcommands(table.COMMANDS)}
    manual = reasons_in_the_manual()
    reasons = {name: manual.get(name) or manual.get(name.partition("|")[0]) for name in missing}
    assert [name for name, reason in reasons.items() if not reason] == []
    for name, reason in reasons.items():
        words = name.encode().split(b"|")
        # Only the cluster port looks at the subcommand of CLUSTER.
        error = unsupported.refusal(words) if words[0] == b"cluster" else decode(sadik(*words))
        assert str(error).endswith(f": {reason}"), name
    commands = {name for name in theirs if "|" not in name}
    assert len(commands) == 241
    assert len(commands - missing) >= 223
