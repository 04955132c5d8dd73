"""Commands with canned replies, for HTTP API tests.

The key ``none`` does not exist, ``bytes`` has an element that is not UTF-8, and ``other`` has the wrong type.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from sadik.client.replies import ErrorReply
from sadik.commands.core.error_replies import refusal
from sadik.commands.core.values import unwrapped
from sadik.errors import SadikError


class FakeCommands:
    """Answers commands of the Redis protocol with fixed replies.

    Attributes:
        fault: While set, the outcome of every command.
    """

    def __init__(self) -> None:
        self.fault: Exception | None = None

    async def run(self, bucket: bytes, commands: Sequence[list[bytes]], is_gone: object = None) -> list[Any]:
        if isinstance(self.fault, SadikError):
            return [unwrapped(refusal(self.fault))] * len(commands)
        return [self._reply(name, key) for name, key, *_ in commands]

    def _reply(self, name: bytes, key: bytes) -> Any:
        if key == b"other":
            return b"stream" if name == b"TYPE" else ErrorReply("WRONGTYPE of another type")
        element = b"\xff" if key == b"bytes" else b"a"
        return {
            b"GET": b"5",
            b"HSCAN": [b"0", [element, b"1"]],
            b"LRANGE": [element],
            b"PEXPIRETIME": -2 if key == b"none" else -1,
            b"SSCAN": [b"0", [element, b"1"]],
            b"TYPE": b"none",
            b"ZRANGE": [[element, 1.0]],
        }.get(name, 1)
