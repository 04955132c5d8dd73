"""A simulated client of the strongly consistent bucket: it sends its steps and records the replies."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from sadik.client.answers import MAYBE_APPLIED
from sadik.client.connection import Lost
from sadik.client.replies import ErrorReply, encode
from sadik.settings import Address
from sadik.sim.clients.client import OperationJournal, client_host
from sadik.sim.clients.http_client import over_http
from sadik.sim.clients.replies import TIMED_OUT, Connections
from sadik.sim.exact.model import keys_of
from sadik.sim.exact.steps import SEEN, STRONG_BUCKET, ExactRequest, StrongStep
from sadik.sim.nodes.node import HTTP_PORT
from sadik.sim.runtime.loop import Process

_HTTP_COMMANDS: Final = {"GET": b"SADIK.GET", "SET": b"SADIK.PUT", "UNLINK": b"SADIK.DEL"}
_RESULT_ERRORS: Final = ("ERR", "WRONGTYPE", "CROSSSLOT")
"""Errors with these codes are results of a command, so the model must give them too."""
_SCRIPT: Final = """
local replies = {}
for number, command in ipairs(ARGV) do
  local words = {}
  for word in string.gmatch(command, '%S+') do words[#words + 1] = word end
  replies[number] = redis.call(unpack(words))
end
return replies
"""


class StrongClient:
    """One client, with a connection to each node that it asks.

    Args:
        seen: By key, the last value that any client has read.
    """

    def __init__(
        self,
        number: int,
        journal: OperationJournal,
        addresses: Sequence[tuple[str, Address]],
        seen: dict[str, str],
        timeout_s: float,
    ) -> None:
        self.number = number
        self.process = Process(f"c{number}", client_host(number))
        self._journal = journal
        self._addresses = addresses
        self._last_read_values = seen
        self._timeout_s = timeout_s
        self._connections = Connections(STRONG_BUCKET)

    async def run(self, steps: Sequence[StrongStep], within_s: float) -> None:
        """Run the steps, each at its scheduled time or later. None begins after ``within_s``."""
        now_s = asyncio.get_running_loop().time
        began_s = now_s()
        for step in steps:
            await asyncio.sleep(max(0.0, began_s + step.at_s - now_s()))
            if now_s() > began_s + within_s:
                return
            await self.take(step)

    async def take(self, step: StrongStep) -> list[ExactRequest]:
        """Run one step, and return its last requests."""
        node, commands = step.node, [self._with_seen_value(command) for command in step.commands]
        if step.way in ("multi", "watch", "script"):
            return await self._transact(step, commands)
        requests = [self._begin_request(node, [command]) for command in commands]
        if step.way == "flush":
            (reply,) = await self._send(node, [["FLUSHDB"]])
            for request in requests:
                self._finish_request(request, reply, None)
        elif step.way == "http":
            name, key, *value = commands[0].split()
            words = [
                _HTTP_COMMANDS[name],
                key.encode(),
                *([] if name == "GET" else [b""]),
                *map(str.encode, value),
            ]
            address = Address(self._addresses[node][1].host, HTTP_PORT)
            reply = await over_http(address, STRONG_BUCKET, words, self._timeout_s)
            shown = [sibling[0] for sibling in reply[1]] or [None] if isinstance(reply, list) else None
            self._finish_request(requests[0], reply, shown)
        else:
            replies = await self._send(node, [command.split() for command in commands])
            for request, reply in zip(requests, replies, strict=True):
                request.after = requests[0].number
                self._finish_request(request, reply, [reply])
        return requests

    async def _transact(self, step: StrongStep, commands: list[str]) -> list[ExactRequest]:
        node, watched = step.node, None
        if step.way == "watch":
            key = commands[0].split()[1]
            read = self._begin_request(node, [f"GET {key}"])
            watching, value = await self._send(node, [["WATCH", key], ["GET", key]])
            self._finish_request(read, value, [value])
            if read.replies is None or _in_model_form(watching) != "OK":
                self._connections.abort(self._addresses[node][1])
                return [read]
            watched = key, read.replies[0]
        request = self._begin_request(node, commands)
        request.watched = watched
        if step.way == "script":
            keys = sorted({key for command in commands for key in keys_of(command.split())})
            sent = [["EVAL", _SCRIPT, str(len(keys)), *keys, *commands]]
        else:
            sent = [["MULTI"], *(command.split() for command in commands), ["EXEC"]]
        # A new connection would watch nothing.
        reply = (await self._send(node, sent, may_connect=watched is None))[-1]
        if reply is None and watched:
            reply = ErrorReply("CHANGED the watched key has changed")
        self._finish_request(request, reply, reply if isinstance(reply, list) else [reply])
        return [request]

    def _with_seen_value(self, command: str) -> str:
        return command.replace(SEEN, self._last_read_values.get(command.split()[1], "nothing"))

    def _begin_request(self, node: int, commands: Sequence[str]) -> ExactRequest:
        journal, name = self._journal, self._addresses[node][0]
        request = ExactRequest(
            len(journal.history.exact), self.number, name, journal.now_ms(), tuple(commands)
        )
        journal.history.add(request)
        return request

    def _finish_request(self, request: ExactRequest, reply: object, replies: Sequence[object] | None) -> None:
        """Record a request's outcome from ``reply``, and the results of its commands from ``replies``."""
        is_command_error = (
            isinstance(reply, ErrorReply) and reply.code in _RESULT_ERRORS and MAYBE_APPLIED not in reply.text
        )
        if self._journal.answered(request, None if is_command_error else reply) and replies is not None:
            request.replies = [_in_model_form(result) for result in replies]
            for command, value in zip(request.commands, request.replies, strict=False):
                if command.startswith("SMEMBERS ") and isinstance(value, list):
                    value.sort()
                elif command.startswith("GET ") and isinstance(value, str):
                    self._last_read_values[command.split()[1]] = value
        result = request.reason or request.replies
        fields = (
            f"c{self.number} #{request.number}",
            "; ".join(request.commands),
            request.node,
            request.outcome,
        )
        self._journal.trace.note("exact", *fields, result)

    async def _send(
        self, node: int, commands: Sequence[Sequence[str]], *, may_connect: bool = True
    ) -> list[Any]:
        """The replies of a pipeline. A reply that does not come is ``Lost``."""
        address = self._addresses[node][1]
        if not (may_connect or self._connections.is_open(address)):
            return [Lost("was closed", sent=False)] * len(commands)
        connection = await self._connections.connect(address)
        if isinstance(connection, Lost):
            return [connection] * len(commands)
        futures = [connection.ask(encode([word.encode() for word in words])) for words in commands]
        await asyncio.wait(futures[-1:], timeout=self._timeout_s)
        replies = [future.result() if future.done() else TIMED_OUT for future in futures]
        if not futures[-1].done():
            self._connections.abort(address)
        return replies


def _in_model_form(reply: object) -> Any:
    """A reply in the form that the model gives."""
    if isinstance(reply, bytes):
        return reply.decode("latin-1")
    if isinstance(reply, ErrorReply):
        return reply.text
    if isinstance(reply, dict):
        return sorted(_in_model_form(list(pair)) for pair in reply.items())
    return [_in_model_form(element) for element in reply] if isinstance(reply, list) else reply
