"""Reads the output of ``redis-cli monitor``."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final, NamedTuple

from sadik.api.resp.commands.table import COMMANDS
from sadik.decoding import text_of
from sadik.errors import InvalidRequest
from sadik.kernels.reference.resp import split_line
from sadik.study.csv_files import Skipped

_BYTES_MAX: Final = 16 << 20
_WORD_BYTES_MAX: Final = 60_000
_LINE: Final = re.compile(r'\+?\d+\.\d+ \[\d+ (.+?)\] (".*")')
_SCRIPTS: Final = (b"eval", b"evalsha", b"eval_ro", b"evalsha_ro", b"fcall", b"fcall_ro")

_Commands = list[list[bytes]]


class MonitorLog(NamedTuple):
    """The requests of a log, each with its first key. Several commands in one request are a transaction."""

    requests: list[tuple[bytes, _Commands]]
    notes: tuple[str, ...]


def read_monitor_log(path: str) -> MonitorLog:
    """Read a log. A script becomes a transaction of its calls, because the log may lack its text.

    Raises:
        InvalidRequest: The file cannot be read, is too long, or has no request.
    """
    requests: list[_Commands] = []
    open_transactions: dict[str, _Commands] = {}
    skipped = Skipped()
    for number, line in enumerate(_text(path).splitlines(), 1):
        found = _LINE.fullmatch(line := line.strip())
        if not found or not (words := split_line(found[2].encode())):
            if line not in ("", "OK", "+OK"):
                skipped.add("lines in another format", number, line)
            continue
        client, name = found[1], words[0].lower()
        if name in (b"exec", b"discard"):
            open_transactions.pop(client, None)
            continue
        if (commands := open_transactions.get(client)) is None:
            requests.append(commands := [])
        if name == b"multi" or name in _SCRIPTS:
            open_transactions[client if name == b"multi" else "lua"] = commands
        elif kind := _unplayable(words):
            skipped.add(kind, number, line)
        else:
            commands.append([words[0].upper(), *words[1:]])
    keyed = [
        (COMMANDS[request[0][0].lower()].keys_in(request[0])[0], request) for request in requests if request
    ]
    if not keyed:
        text = f"{path} contains no key commands in the format of `redis-cli monitor`."
        raise InvalidRequest(" ".join([text, *skipped.notes(path)]))
    return MonitorLog(keyed, skipped.notes(path))


def _text(path: str) -> str:
    try:
        with Path(path).expanduser().open("rb") as file:
            data = file.read(_BYTES_MAX + 1)
        if len(data) > _BYTES_MAX:
            raise InvalidRequest(f"is larger than {_BYTES_MAX >> 20} MiB; shorten it with `head`")
        return text_of(data)
    except OSError as error:
        raise InvalidRequest(f"cannot read {path}: {error.strerror}") from None
    except InvalidRequest as error:
        raise InvalidRequest(f"{path} {error}") from None


def _unplayable(words: list[bytes]) -> str:
    """The kind of unplayable command that this is, as a plural noun; empty if it can be replayed."""
    command = COMMANDS.get(words[0].lower())
    if command is None or not command.arity_fits(len(words)):
        return "unknown commands"
    if not (command.reads or command.writes) or not command.keys_in(words):
        return "commands without a key"
    if command.blocks and (command.group != "stream" or b"BLOCK" in map(bytes.upper, words)):
        return "commands that block"
    return f"commands with an argument of over {_WORD_BYTES_MAX:,} bytes" * (
        max(map(len, words)) > _WORD_BYTES_MAX
    )
