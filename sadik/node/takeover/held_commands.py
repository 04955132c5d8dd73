"""The client commands that wait during a takeover, because their key has no usable coordinator yet.

A command is held while its coordinator is late with a reply (*silent*), or while this node must not yet
coordinate a key that it has gained (the handover rule in ``agreement.py``). ``service.py`` owns the list and
polls it.

Each callback runs once. It does not mean that the command can run now: the command is routed again, and may
be held again. A callback must not raise, because the commands after it would never be resumed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from sadik.ids import NodeId


class _HeldCommand(NamedTuple):
    resume: Callable[[], None]
    deadline_ns: int
    node: NodeId | None


class HeldCommands:
    """Callbacks that wait for new routes, for a message from a silent node, or for their deadline."""

    def __init__(self) -> None:
        self._commands: list[_HeldCommand] = []

    def __len__(self) -> int:
        return len(self._commands)

    def add(self, resume: Callable[[], None], deadline_ns: int, node: NodeId | None) -> None:
        """Hold a command. ``node`` is the silent node that it waits for, if any."""
        self._commands.append(_HeldCommand(resume, deadline_ns, node))

    def resume_due(self, now_ns: int, is_silent: Callable[[NodeId], bool]) -> None:
        """Resume the commands whose deadline has passed, or whose node has responded."""
        # Take the list first, because a resumed command may be held again at once.
        commands, self._commands = self._commands, []
        for command in commands:
            if now_ns >= command.deadline_ns or (command.node is not None and not is_silent(command.node)):
                command.resume()
            else:
                self._commands.append(command)

    def resume_all(self, call_soon: Callable[[Callable[[], None]], object]) -> None:
        """Schedule all commands for the next turn, because the routes may still be changing in this one."""
        commands, self._commands = self._commands, []
        for command in commands:
            call_soon(command.resume)
