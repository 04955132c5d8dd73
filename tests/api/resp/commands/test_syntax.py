"""COMMAND DOCS and other command descriptions are complete and agree with the implementation."""

from __future__ import annotations

from typing import Any

import pytest

from sadik.api.resp.commands.syntax import SYNTAX, Argument, arguments
from sadik.api.resp.commands.table import COMMANDS
from sadik.commands.core.command import Command
from sadik.commands.handlers import unsupported
from tests.api.resp_harness import REDIS_SERVER, Harness, Redis, decode, running_redis

ROWS = [row for command in COMMANDS.values() for row in (command, *command.subcommands)]


def test_syntax_is_given_for_every_command_and_no_other() -> None:
    """The HELP subcommands take no arguments and need no entry."""
    assert {row.name for row in ROWS if not row.name.endswith("|help")} == SYNTAX.keys()


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.name)
def test_syntax_agrees_with_arity_and_keys(row: Command) -> None:
    """A wrong hint would make users send commands that are refused."""
    declared = arguments(row.name)
    named = row.name.count("|") + 1
    fewest = named + sum(argument.counts() for argument in declared)
    if not row.subcommands:
        assert fewest == abs(row.arity)
        assert (row.arity < 0) == any(varies(argument) for argument in declared) or row.name in (
            "quit",
            "command",
        )
    has_keys = bool(row.first_key or row.count_at) or row.name in ("xread", "xreadgroup")
    assert has_keys == any(argument.kind == "key" for argument in flat(declared))


def varies(argument: Argument) -> bool:
    """Return True if the argument can take more than its minimum number of words."""
    sizes = {part.counts() for part in argument.parts}
    uneven = argument.kind == "oneof" and len(sizes) > 1
    return argument.optional or argument.multiple or uneven or any(map(varies, argument.parts))


def flat(declared: tuple[Argument, ...]) -> list[Argument]:
    return [nested for argument in declared for nested in (argument, *flat(argument.parts))]


def test_docs_say_what_a_command_does_and_takes(sadik: Harness) -> None:
    """The fields from which redis-cli builds its help and hints."""
    sadik("HELLO", 3)
    docs = decode(sadik("COMMAND", "DOCS", "getex", "sadik.put", "nosuch"))
    assert list(docs) == [b"getex", b"sadik.put"]
    assert docs[b"getex"][b"complexity"] == b"O(1)"
    key, expiry = docs[b"getex"][b"arguments"]
    assert key == {b"name": b"key", b"type": b"key", b"key_spec_index": 0}
    assert (expiry[b"type"], expiry[b"flags"]) == (b"oneof", [b"optional"])
    assert expiry[b"arguments"][0] == {b"name": b"seconds", b"type": b"integer", b"token": b"EX"}
    assert expiry[b"arguments"][4] == {b"name": b"persist", b"type": b"pure-token", b"token": b"PERSIST"}
    assert [argument[b"name"] for argument in docs[b"sadik.put"][b"arguments"]][:3] == [
        b"key",
        b"context",
        b"value",
    ]


def test_everything_that_describes_commands_agrees(sadik: Harness) -> None:
    """INFO, LIST, DOCS and GETKEYS come from one table."""
    names = decode(sadik("COMMAND", "LIST"))
    sadik("HELLO", 3)
    assert list(decode(sadik("COMMAND", "DOCS"))) == names
    assert [row[0] for row in decode(sadik("COMMAND", "INFO"))] == names
    writing = decode(sadik("COMMAND", "LIST", "FILTERBY", "ACLCAT", "write"))
    scripts = {row.name.encode() for row in ROWS if row.group == "scripting"}
    assert set(writing) - scripts == {row.name.encode() for row in ROWS if "write" in row.flags} - scripts
    for row in ROWS:
        if row.first_key:
            words = ["x"] * (abs(row.arity) + (row.last_key < 0))
            words[: row.name.count("|") + 1] = row.name.split("|")
            words[row.first_key] = "the key"
            if row.count_at:
                words[row.count_at] = "1"
            assert decode(sadik("COMMAND", "GETKEYS", *words))[0] == b"the key", row.name
        assert unsupported.refusal([part.encode() for part in row.name.split("|")]) is None


@pytest.mark.skipif(REDIS_SERVER is None, reason="redis-server is not installed")
def test_arguments_are_those_of_redis(tmp_path: Any) -> None:
    """Names, types and tokens of commands that take the same in both, as redis-cli shows them."""

    def shape(described: list[dict[bytes, Any]]) -> list[Any]:
        return [
            (
                argument[b"type"],
                argument.get(b"token"),
                argument.get(b"flags"),
                shape(argument.get(b"arguments", [])),
            )
            for argument in described
            # Only Redis 8.4 has the comparisons of SET.
            if not argument.get(b"token", b"").startswith(b"IF")
        ]

    names = [
        "set",
        "get",
        "getdel",
        "getex",
        "setrange",
        "append",
        "mget",
        "del",
        "expire",
        "ttl",
        "config|set",
        "copy",
        "rename",
    ]
    with running_redis(str(tmp_path)) as port, Harness() as sadik:
        redis = Redis(port)
        for server in (redis, sadik):
            server("HELLO", 3)
        for name in names:
            theirs, ours = (
                decode(server("COMMAND", "DOCS", name))[name.encode()] for server in (redis, sadik)
            )
            assert shape(ours[b"arguments"]) == shape(theirs[b"arguments"]), name
        redis.close()
