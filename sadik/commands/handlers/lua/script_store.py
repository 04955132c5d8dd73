"""The script cache of a node. The *name* of a script is the SHA-1 of its source.

This module is compiled (``script_store.pxd``).
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import Final

from sadik.commands.core.command import REDIS_VERSION
from sadik.commands.core.session import CommandError, Session
from sadik.commands.core.values import Failure, Reply, unwrapped
from sadik.commands.handlers.lua.interpreter import Interpreter, sha1
from sadik.commands.handlers.lua.script_flags import body_of, flags_of
from sadik.config import GIB, MIB, RespConfig
from sadik.node.data.memory import MemoryLimit

SCRIPTS_MAX: Final = 10_000
"""The most scripts that a node caches. The least recently used one is evicted first."""
SCRIPT_BYTES_MAX: Final = 1 << 20
SCRIPTS_BYTES_MAX: Final = 64 << 20
"""Bytes of all scripts together. The latest script stays, whatever its size."""


class ScriptStore:
    """Keeps the texts of scripts, and the interpreter that has compiled them.

    Args:
        ask_others: Sends a command to all other nodes that are up, and returns the replies that come.

    Attributes:
        session: The session in which a script's commands run.
    """

    def __init__(
        self,
        limits: RespConfig,
        ask_others: Callable[..., Awaitable[list[Reply]]],
        now_ns: Callable[[], int],
        memory: MemoryLimit,
    ) -> None:
        self._now_ns, self._memory = now_ns, memory
        self._limits = limits
        self._ask_others = ask_others
        self._sources: OrderedDict[bytes, bytes] = OrderedDict()
        self.session = Session(0, "a script", "a script", 0, True)
        self._bytes = 0
        self._interpreter: Interpreter | None = None
        self._names: dict[bytes, bytes] = {}

    @property
    def interpreter(self) -> Interpreter:
        """The interpreter, which is made when the first script needs it.

        Raises:
            Unavailable: The package for scripts is not installed.
        """
        if self._interpreter is None:
            limits = self._limits
            self._interpreter = Interpreter(
                REDIS_VERSION, limits.script_max_ms, self.bytes_max(), self._now_ns
            )
        return self._interpreter

    def bytes_max(self) -> int:
        """The memory that a script may take now. The node may need four times as much for its commands."""
        if self._limits.script_bytes_max is not None:
            return self._limits.script_bytes_max
        if not self._memory.bytes_max:
            return GIB
        return min(max((self._memory.bytes_max - self._memory.used_bytes) // 5, 16 * MIB), GIB)

    def kept_bytes_max(self) -> int:
        """The limit for the writes, messages and listings of a script."""
        return self._limits.request_bytes_max + 4 * self.bytes_max()

    def follow_memory(self) -> None:
        """Adapt the memory limit of future scripts to the node's free memory."""
        if self._interpreter is not None:
            self._interpreter.limit_memory(self.bytes_max())

    def load(self, source: bytes) -> bytes:
        """Keep a script, and return its name.

        Raises:
            CommandError: The text is no valid script.
            Unavailable: The package for scripts is not installed.
        """
        name = self._names.get(source)
        if name is None:
            name = sha1(source)
            if len(source) > SCRIPT_BYTES_MAX:
                raise CommandError(f"ERR a script must be at most {SCRIPT_BYTES_MAX} bytes")
            flags_of(source)
            failure = self.interpreter.compile(name, body_of(source))
            if failure is not None:
                raise CommandError(f"ERR Error compiling script (new function): {failure}")
            self._sources[name] = source
            self._names[source] = name
            self._bytes += len(source)
            while len(self._sources) > SCRIPTS_MAX or (
                self._bytes > SCRIPTS_BYTES_MAX and len(self._sources) > 1
            ):
                self._forget_oldest()
        self._sources.move_to_end(name)
        return name

    def _forget_oldest(self) -> None:
        name, source = self._sources.popitem(last=False)
        self._bytes -= len(source)
        del self._names[source]
        self.interpreter.forget(name)

    def source(self, name: bytes) -> bytes | None:
        """The text of a script, or None if this node does not know the script."""
        return self._sources.get(name.lower())

    async def find(self, name: bytes) -> bytes | None:
        """The source of a script, fetched from other nodes and cached if needed. None if none has it."""
        name = name.lower()
        if name in self._sources:
            return self._sources[name]
        replies = await self._ask_others(b"SCRIPT", b"SHOW", name)
        source = next((unwrapped(reply) for reply in replies if not isinstance(reply, Failure)), None)
        return None if source is None else self._sources[self.load(source)]

    async def forget(self, *, everywhere: bool) -> None:
        """Forget all scripts. With ``everywhere``, all nodes that are up forget theirs, too."""
        self._sources.clear()
        self._bytes = 0
        self._names.clear()
        self._interpreter = None
        if everywhere:
            await self._ask_others(b"SCRIPT", b"FLUSH")
