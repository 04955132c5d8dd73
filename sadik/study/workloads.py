"""Builds a setting's workload from its name: YCSB, an application, a command or a MONITOR log."""

from __future__ import annotations

from typing import Final

from sadik.api.resp.commands.table import COMMANDS
from sadik.client.replies import ErrorReply
from sadik.errors import InvalidRequest
from sadik.kernels.reference.resp import split_line
from sadik.sim.clients.applications import APPLICATIONS
from sadik.sim.load import Act, Chances, Client
from sadik.sim.traffic import KeyChoice, ycsb
from sadik.study.monitor_logs import MonitorLog, read_monitor_log

MONITOR: Final = "monitor:"
_KEY: Final = b"__key__"
_DATA: Final = b"__data__"
_FILL_KEYS: Final = 200


def workload_of(text: str, keys: int, skew: float, value_bytes: int) -> Act:
    """A new workload. Raises InvalidRequest."""
    if text.startswith(MONITOR):
        return LoggedCommands(read_monitor_log(text.removeprefix(MONITOR)))
    if text.lower() in APPLICATIONS:
        return APPLICATIONS[text.lower()](KeyChoice(keys, skew))
    if len(text) == 1:
        return ycsb(text, keys=keys, value_bytes=value_bytes, skew=skew)
    return CommandTemplate(text, KeyChoice(keys, skew), value_bytes)


def is_used(field: str, text: str) -> bool:
    """Whether ``keys``, ``distribution`` or ``value_bytes`` changes a workload."""
    if len(text) == 1 or text.startswith(MONITOR):
        return len(text) == 1
    return _DATA.decode() in text if field == "value_bytes" else " " not in text or _KEY.decode() in text


class CommandTemplate:
    """Sends commands with a random key for ``__key__``, and random bytes for ``__data__``.

    Semicolons separate consecutive commands. A command without arguments gets the key as its only argument.
    """

    def __init__(self, text: str, keys: KeyChoice, value_bytes: int) -> None:
        self._keys, self._value_bytes = keys, value_bytes
        self._commands = [_checked(part) for part in text.strip("; ").split(";")]

    async def prepare(self, client: Client) -> None:
        """Set all keys to 0, if the commands are on strings."""
        if all(COMMANDS[command[0].lower()].group in ("string", "generic") for command in self._commands):
            words = [word for number in range(self._keys.count) for word in (b"key:%d" % number, b"0")]
            for first in range(0, len(words), 2 * _FILL_KEYS):
                await client.ask(words[first], b"MSET", *words[first : first + 2 * _FILL_KEYS])

    async def __call__(self, client: Client, rng: Chances) -> None:
        key, data = b"key:%d" % self._keys(rng), rng.randbytes(self._value_bytes)
        for template in self._commands:
            words = [word.replace(_KEY, key).replace(_DATA, data) for word in template]
            reply = await client.ask([*COMMANDS[words[0].lower()].keys_in(words), key][0], *words)
            if isinstance(reply, ErrorReply) and reply.text.startswith(("ERR ", "WRONGTYPE ")):
                raise InvalidRequest(f"the workload's {words[0].decode()} command failed: {reply.text}")


def _checked(text: str) -> list[bytes]:
    words = split_line(text.encode(errors="surrogateescape"))
    if not words or (command := COMMANDS.get(words[0].lower())) is None:
        raise InvalidRequest(
            f"workload must be a YCSB letter, {', '.join(APPLICATIONS)}, {MONITOR}FILE or a command, not "
            f"{text!r}"
        )
    words = [words[0].upper(), *(words[1:] or [_KEY])]
    if not command.arity_fits(len(words)) or not command.keys_in(words):
        raise InvalidRequest(
            f"the workload {text!r} needs a key and all its arguments, as in 'SADD __key__ __data__'"
        )
    return words


class LoggedCommands:
    """Sends the next request of a log at each call, and begins again at the log's end."""

    def __init__(self, log: MonitorLog) -> None:
        self.log, self._sent = log, 0

    async def __call__(self, client: Client, rng: Chances) -> None:
        key, commands = self.log.requests[self._sent % len(self.log.requests)]
        self._sent += 1
        await (client.ask(key, *commands[0]) if len(commands) == 1 else client.transact(key, commands))
