"""A sandboxed interpreter for the scripts of clients.

It runs Lua 5.1, as Redis does, and needs the package ``lupa`` (``sadik[lua]``).

The Lua files in this directory define what scripts may do. Python keeps no reference to a script's values,
and passes it only strings and numbers. A Lua table that Python holds would keep using Lua memory, and a
script could escape the sandbox through a Python object.

This module is compiled (``interpreter.pxd``).
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Callable, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any, Final, NoReturn, Protocol

from sadik.commands.core.replies import encode, from_resp
from sadik.commands.core.values import OK, Reply
from sadik.commands.handlers.lua.bytecode import without_tail_calls
from sadik.errors import LimitReached, Unavailable
from sadik.kernels import collection_index, resp

LOGGER: Final = "sadik.lua"
"""The logger of the lines that scripts write."""


class Host(Protocol):
    """The callbacks by which a running script uses the node."""

    def call(self, protocol: int, words: list[bytes]) -> Reply:
        """Run a command and return its reply for RESP2 or RESP3. An exception ends the script."""

    def may(self, words: Sequence[bytes]) -> bool | None:
        """Whether the script's user may run a command. None if there is no such command."""

    def seed(self) -> int:
        """48 bits for the script's random numbers."""

    def log(self, level: int, text: bytes) -> None: ...

    def keep_alive(self) -> None:
        """Called some ten times a second while the script runs."""


LIBRARIES: Final = ("bit", "cjson", "struct", "cmsgpack")
"""The Lua libraries in the order of loading. Each can use those before it."""

_RESERVE_BYTES: Final = 8 << 20
"""Headroom for garbage beyond a script's limit, because Lua does not collect garbage immediately."""
_SLACK_BYTES: Final = 1 << 19
"""Lua's memory limit is updated only if it differs from the desired one by more than this."""
_STACK_WORDS_MAX: Final = 1000
"""The most keys and arguments passed on Lua's stack. More go in two tables, which is slower."""
_DIRECT_MAX: Final = 16
"""The most words of a command, and items of a reply, that pass between Lua and Python one by one."""
_LONG_BYTES: Final = 65536
"""Lua checks its memory after a reply that is longer than this."""
_WHOLE_MIN: Final = -(1 << 53)
_WHOLE_MAX: Final = 1 << 53
_AS_IS, _OK, _RESP, _ENDED, _ITEMS, _UNUSUAL = range(6)
"""Tags for the form of a reply that passes between Python and Lua, in either direction."""
_LEVELS: Final = (logging.DEBUG, logging.INFO, logging.INFO, logging.WARNING)


class Interpreter:
    """Keeps compiled scripts, and runs one at a time.

    Args:
        version: The version of Redis that scripts see.
        time_ms_max: The CPU time limit of one run.
        bytes_max: The memory limit of one run.
        now_ns: Gives the monotonic time.

    Raises:
        Unavailable: The package is not installed.
    """

    def __init__(self, version: str, time_ms_max: int, bytes_max: int, now_ns: Callable[[], int]) -> None:
        try:
            lua = import_module("lupa.lua51")
        except ImportError as error:
            raise Unavailable("Lua scripting requires the lupa package: pip install 'lupa>=2.9'") from error
        self._words: list[object] = []
        self._now_ns, self._begun_ns = now_ns, 0
        self._too_long = (
            f"ERR the script has run for longer than {time_ms_max} ms (--resp-script-max-ms), and was "
            "stopped; nothing was done"
        )
        self._host: Host | None = None
        self._host_call: Any = None
        self._protocol = 2
        self._failure: Exception | None = None
        self._memory_error: type[Exception] = lua.LuaMemoryError
        self._lua = lua.LuaRuntime(
            encoding=None,
            unpack_returned_tuples=True,
            register_eval=False,
            register_builtins=False,
            attribute_handlers=(_refuse, _refuse),
            max_memory=1 << 40,
        )
        self._memory_used, self._memory_max = self._lua.get_memory_used, 0
        numbers = [int(part) for part in version.split(".")]
        host = {
            b"call": self._call,
            b"add_words": self._add_words,
            b"call_words": self._call_words,
            b"direct_max": _DIRECT_MAX,
            b"set_protocol": self._set_protocol,
            b"may": self._may,
            b"framed": self._without_tail_calls,
            b"log": self._log,
            b"seed": self._seed,
            b"keep_alive": self._keep_alive,
            b"elapsed": self._elapsed_s,
            b"seconds_max": time_ms_max / 1000,
            b"reserve_kib": (_RESERVE_BYTES + 2 * _SLACK_BYTES) // 1024,
            b"too_long": self._too_long.encode(),
            b"sha1": self._sha1,
            b"version": version.encode(),
            b"version_number": numbers[0] << 16 | numbers[1] << 8 | numbers[2],
        }
        # Each table that Python gets from Lua takes a reference slot. These tables make the slots in advance,
        # because Lua may have no memory left when a script passes a table to a command.
        _ = [self._lua.table() for _ in range(2 * _DIRECT_MAX)]
        libraries = self._lua.table()
        for name in LIBRARIES:
            libraries[name.encode()] = self._load(name, libraries)
        replies = self._load("replies")
        # This file replaces Lua's pattern functions. The files above keep the originals.
        self._load("patterns")
        self._compile, self._forget, self._run, self._is_late, self._limit = self._load(
            "sandbox", self._lua.table_from(host), replies, libraries
        )
        self.limit_memory(bytes_max)

    def limit_memory(self, bytes_max: int) -> None:
        """Set the memory of the next runs, and free the garbage of a large one."""
        self._bytes_max = bytes_max
        self._reserve_memory(0)
        self._limit(bytes_max // 1024)

    def compile(self, name: bytes, source: bytes) -> str | None:
        """Keep a script under a name. Returns the compiler's error, or None."""
        self._reserve_memory(len(source))
        failure = self._compile(name, source)
        return None if failure is None else failure.decode("latin-1")

    def forget(self, name: bytes) -> None:
        self._forget(name)

    def run(
        self, name: bytes, keys: list[bytes], arguments: list[bytes], host: Host, protocol: int
    ) -> tuple[Reply, bool]:
        """Run a script from its beginning to its end.

        Returns:
            The reply for the protocol 2 or 3, and whether the script has ended with an error.

        Raises:
            LimitReached: The script took too much memory.
        """
        size, words = 0, [name, protocol, len(keys)]
        for word in keys:
            size += len(word) + 64
        for word in arguments:
            size += len(word) + 64
        self._reserve_memory(size)
        self._host, self._host_call, self._failure = host, host.call, None
        self._protocol, self._begun_ns = 2, self._now_ns()
        try:
            if len(keys) + len(arguments) > _STACK_WORDS_MAX:
                words.extend((self._lua.table_from(keys), self._lua.table_from(arguments)))
            else:
                words.extend(keys)
                words.extend(arguments)
            form, reply = self._run(*words)
        except self._memory_error as error:
            raise LimitReached(
                "the script used more memory than allowed (--resp-script-bytes-max); nothing was done"
            ) from error
        finally:
            self._host = self._host_call = None
        if self._failure is not None:
            # A local variable would form a cycle with the traceback, which holds the script's data.
            try:
                raise self._failure
            finally:
                self._failure = None
        return (reply, False) if form == _AS_IS else (from_resp(reply), form == _ENDED)

    def timeout_error(self) -> str | None:
        """The timeout error if the current run has exceeded its time, or None."""
        self._reserve_memory(0)
        return self._too_long if self._is_late() else None

    def _load(self, name: str, *arguments: Any) -> Any:
        """Run a file of this folder, and return its result. Errors in the file carry its name."""
        text = Path(__file__).with_name(f"{name}.lua").read_bytes()
        return self._lua.eval("assert(loadstring(...))", text, f"={name}".encode())(*arguments)

    def _reserve_memory(self, size: int) -> None:
        """Allow Lua the memory of one run and ``size`` more bytes, beyond its present use.

        Call this before passing a value to Lua: an allocation failure at that point would abort the process.
        """
        used = self._memory_used(True)
        wanted = used + size + self._bytes_max + _RESERVE_BYTES
        if not wanted <= self._memory_max <= wanted + 2 * _SLACK_BYTES:
            self._memory_max = wanted + _SLACK_BYTES
            self._lua.set_max_memory(self._memory_max, True)

    # Callbacks of Lua. No exception may reach Lua, because a script could catch it and reach Python objects.

    def _call(self, *words: object) -> object:
        """Run a command for Lua. Returns a simple reply as it is, and others as (value, form, items)."""
        try:
            texts = _texts(words)
            if texts is None:
                return None, _UNUSUAL
            reply = self._host_call(self._protocol, texts)
            if isinstance(reply, int):
                return reply if type(reply) is int else int(reply)
            if reply is None:
                return False if self._protocol == 2 else None
            return self._for_lua(reply)
        except Exception as failure:  # noqa: BLE001  Raised again once the script has ended.
            self._failure = failure
            return None, _ENDED

    def _add_words(self, first: int, *words: object) -> None:
        """Take some words of a long command, because Lua's stack cannot pass them all at once."""
        self._words[first:] = words

    def _call_words(self) -> object:
        words, self._words = self._words, []
        return self._call(*words)

    def _for_lua(self, reply: Reply) -> object:
        if reply is OK:
            return None, _OK
        if isinstance(reply, bytes):
            self._reserve_memory(len(reply))
            return reply if len(reply) <= _LONG_BYTES else (reply, _AS_IS)
        if isinstance(reply, list) and (items := self._items(reply)) is not None:
            return items
        text = encode(reply, self._protocol)
        self._reserve_memory(len(text))
        return text, _RESP

    def _items(self, reply: list[Reply]) -> tuple[object, ...] | None:
        """A short array of strings in the form ITEMS; None for any other array."""
        if len(reply) > _DIRECT_MAX:
            return None
        size = 0
        items: list[object] = [None, _ITEMS]
        for item in reply:
            text = (
                collection_index.score_text(item) if isinstance(item, float) and self._protocol == 2 else item
            )
            if not isinstance(text, bytes) or (size := size + len(text)) > _LONG_BYTES:
                return None
            items.append(text)
        self._reserve_memory(size)
        return tuple(items)

    def _set_protocol(self, protocol: int) -> None:
        self._protocol = protocol

    def _may(self, *words: bytes) -> bool | None:
        return self._host.may(words)  # type: ignore[union-attr]

    def _seed(self) -> int:
        return self._host.seed()  # type: ignore[union-attr]

    def _elapsed_s(self) -> float:
        return (self._now_ns() - self._begun_ns) / 1e9

    def _keep_alive(self) -> None:
        self._host.keep_alive()  # type: ignore[union-attr]

    def _without_tail_calls(self, compiled: bytes) -> bytes:
        self._reserve_memory(len(compiled))
        return without_tail_calls(compiled)

    def _sha1(self, text: bytes) -> bytes:
        self._reserve_memory(0)
        return sha1(text)

    def _log(self, level: int, text: bytes) -> None:
        self._host.log(_LEVELS[int(level)], text)  # type: ignore[union-attr]


def _texts(words: tuple[object, ...]) -> list[bytes] | None:
    """Convert a command's arguments to bytes; None unless all are strings or integers.

    Python formats the integers, because Lua does that slowly.
    """
    texts: list[Any] = list(words)
    for at in range(len(texts)):
        word = texts[at]
        if not isinstance(word, bytes):
            if type(word) is not int or not _WHOLE_MIN <= word <= _WHOLE_MAX:
                return None
            texts[at] = resp.decimal(word)
    return texts or None


def sha1(text: bytes) -> bytes:
    """The name that Redis gives a script."""
    return hashlib.sha1(text, usedforsecurity=False).hexdigest().encode()


def _refuse(*_: object) -> NoReturn:
    raise AttributeError("scripts cannot access Python attributes")
