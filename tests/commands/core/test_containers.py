"""Container commands, such as CONFIG, list their subcommands."""

from __future__ import annotations

from sadik.api.resp.commands import table
from tests.api.resp_harness import Harness, decode


def test_every_container_lists_its_subcommands(sadik: Harness) -> None:
    """The error for an unknown subcommand points to HELP."""
    containers = [command for command in table.COMMANDS.values() if command.subcommands]
    # CLUSTER runs on another port.
    containers.remove(table.COMMANDS[b"cluster"])
    assert {command.name for command in containers} >= {"client", "config", "command", "script", "memory"}
    for command in containers:
        lines = decode(sadik(command.name, "HELP"))
        for row in command.subcommands:
            assert row.name.partition("|")[2].upper().encode() in lines
