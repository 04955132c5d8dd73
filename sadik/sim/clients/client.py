"""A simulated client, which sends its steps over RESP and records the requests and replies.

``profiles/world.py`` runs one per client of the plan. The checkers later verify the recorded history.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final

from sadik.client.connection import Lost
from sadik.client.key_requests import read_reply
from sadik.client.replies import ErrorReply, encode
from sadik.settings import Address
from sadik.sim.clients.changes import ChangeVerb, TypedRequest, command_of, draw_change, take_reply
from sadik.sim.clients.queues import QueueRequest, QueueVerb, draw_request
from sadik.sim.clients.replies import Connections, outcome_of, seen_values, wait_for_reply
from sadik.sim.clients.values import encode_value
from sadik.sim.exact.steps import ExactRequest
from sadik.sim.history import NEVER, Flush, History, Kind, Operation, Seen
from sadik.sim.nodes.witness import BUCKET
from sadik.sim.profiles.run_plan import Step
from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.loop import Process


def client_host(number: int) -> str:
    """The address of a client's machine."""
    return f"127.9.0.{number + 1}"


SETRANGE_SLOT_BYTES: Final = 40
"""Each SETRANGE writes into its own slot of this length, behind the bytes that SET writes."""


class OperationJournal:
    """Numbers the operations of all clients of a run, and records them in its trace and history.

    Args:
        told_ms: Gives the time at which a node last sent bytes to a client's host; -1 if unknown.
    """

    def __init__(
        self,
        history: History,
        trace: EventLog,
        now_ms: Callable[[], float],
        told_ms: Callable[[str], float] = lambda host: NEVER,
    ) -> None:
        self.history = history
        self.trace = trace
        self.now_ms = now_ms
        self.told_ms = told_ms
        self.batches = 0

    def ask(self, client: SimClient, key: bytes, kind: Kind, node: str) -> Operation:
        """Record an operation that is sent now."""
        operation = Operation(
            number=len(self.history.operations),
            client=client.number,
            session=client.number,
            seq=client.seq,
            key=key,
            kind=kind,
            node=node,
            start_ms=self.now_ms(),
        )
        self.history.operations.append(operation)
        return operation

    def answered(
        self, operation: Operation | TypedRequest | Flush | QueueRequest | ExactRequest, reply: object
    ) -> bool:
        """Record the end and the outcome of an operation. Returns whether it succeeded."""
        operation.end_ms = self.now_ms()
        operation.outcome, operation.reason = outcome_of(reply)
        return operation.outcome == "done"

    def close(self, operation: Operation) -> None:
        """Write a finished operation to the event log."""
        operation.told_ms = self.told_ms(client_host(operation.client))
        self.trace.note(
            "client",
            operation.number,
            operation.client,
            operation.kind,
            operation.key,
            operation.node,
            operation.outcome,
            operation.reason,
            *(value.value for value in operation.values),
        )


class SimClient:
    """One client of a world, which runs the steps of the plan over its own connections.

    Attributes:
        seq: Number of values that this client has written.
        copies: N, the number of replicas of each key, and so the largest quorum that a request may use.
    """

    def __init__(
        self,
        number: int,
        loop: asyncio.AbstractEventLoop,
        journal: OperationJournal,
        addresses: Sequence[tuple[str, Address]],
        *,
        timeout_s: float,
        copies: int = 1,
    ) -> None:
        self.number = number
        self.seq = 0
        self.copies = copies
        self._request_count = number
        self.process = Process(f"c{number}", client_host(number))
        self._loop = loop
        self._journal = journal
        self._addresses = addresses
        self._timeout_s = timeout_s
        self._connections = Connections(BUCKET)
        self._last_with_context: dict[bytes, Operation] = {}

    @property
    def stale_reads(self) -> int:
        """The number of stale reads that the client has noticed. Only sessions notice any."""
        return 0

    async def run(self, steps: Sequence[Step], until_s: float) -> None:
        """Run the steps in order. No step begins after ``until_s``."""
        for step in steps:
            if self._loop.time() + step.pause_s > until_s:
                return
            await asyncio.sleep(step.pause_s)
            await self.take(step)

    async def take(self, step: Step) -> None:
        """Send the requests of one step, and record their replies."""
        keys = [b"k%d" % number for number in step.keys]
        match step.verb:
            case "read":
                await self.read(step.node, keys[0], primaries=self._next_primary_quorum())
            case "get" | "mget":
                await self._get(step.node, keys)
            case "rmw":
                read = await self.read(step.node, keys[0])
                if read.outcome == "done":
                    await self._put(step, keys[0], read)
            case "put":
                await self._put(step, keys[0], self._last_with_context.get(keys[0]))
            case "forge":
                await self._put(step, keys[0], None)
            case "delete":
                await self._delete(step, keys[0])
            case "set" | "mset" | "multi":
                await self._set(step, keys)
            case "del":
                operation = self._begin_operation(keys[0], "blind_delete", step.node)
                self._finish_if_key_existed(operation, await self._send(step.node, [b"DEL", keys[0]]))
            case "expire":
                await self._expire(step, keys[0])
            case "extend" | "getset" | "setnx":
                await self._update(step, keys[0])
            case "flush":
                await self.flush(step.node)
            case "add" | "remove" | "reset" | "look":
                await self.change(step.node, step.verb, step.keys[0])
            case "push" | "pop" | "wait" | "browse":
                await self.use_queue(step.node, step.verb, step.keys[0])
            case _:
                raise AssertionError(step.verb)

    async def read(self, node: int, key: bytes, *, primaries: int = 0) -> Operation:
        """Send SADIK.GET. A nonzero ``primaries`` sets both R and PR."""
        operation = self._begin_operation(key, "read", node)
        operation.r = operation.pr = primaries
        options = [b"R", b"%d" % primaries, b"PR", b"%d" % primaries] if primaries else []
        reply = await self._send(node, [b"SADIK.GET", key, *options])
        if self._journal.answered(operation, reply):
            result = read_reply(reply)
            operation.context = result.context
            operation.values = seen_values(result.siblings)
            self._last_with_context[key] = operation
        self._journal.close(operation)
        return operation

    async def _get(self, node: int, keys: Sequence[bytes]) -> None:
        operations = self._begin_operations(keys, "read", node)
        words = [b"GET", *keys] if len(keys) == 1 else [b"MGET", *keys]
        reply = await self._send(node, words)
        values: list[Any] = reply if isinstance(reply, list) else [reply]
        for index, operation in enumerate(operations):
            operation.newest_only = True
            if self._journal.answered(operation, reply):
                operation.values = () if values[index] is None else (Seen(values[index]),)
            self._journal.close(operation)

    async def _put(self, step: Step, key: bytes, source: Operation | None) -> None:
        operation = self._begin_operation(key, "write", step.node)
        value = self._new_value(operation, step)
        self._with_context(operation, source)
        options = [b"TTL_MS", b"%d" % step.ttl_ms] if step.ttl_ms else []
        operation.pw = self._next_primary_quorum()
        options += [b"PW", b"%d" % operation.pw] if operation.pw else []
        if self.copies > 1 and self._request_count % 7 == 0:
            # W = N exposes a coordinator that counts one node twice.
            operation.w = self.copies
            options += [b"W", b"%d" % operation.w]
        reply = await self._send(step.node, [b"SADIK.PUT", key, operation.context_given, value, *options])
        self._finish_with_context(operation, reply)

    async def _delete(self, step: Step, key: bytes) -> None:
        source = self._last_with_context.get(key)
        operation = self._begin_operation(key, "delete", step.node)
        self._with_context(operation, source)
        reply = await self._send(step.node, [b"SADIK.DEL", key, operation.context_given])
        self._finish_with_context(operation, reply)

    async def _set(self, step: Step, keys: Sequence[bytes]) -> None:
        operations = self._begin_operations(keys, "queued" if step.verb == "multi" else "blind", step.node)
        values = [self._new_value(operation, step) for operation in operations]
        ttl = [b"PX", b"%d" % step.ttl_ms] if step.ttl_ms else []
        commands = [[b"SET", key, value, *ttl] for key, value in zip(keys, values, strict=True)]
        if step.verb == "mset":
            commands = [[b"MSET", *(word for pair in zip(keys, values, strict=True) for word in pair)]]
            for operation in operations:
                operation.ttl_ms = -1
        elif step.verb == "multi":
            commands = [[b"MULTI"], *commands, [b"EXEC"]]
        reply = await self._send(step.node, *commands)
        replies = reply if isinstance(reply, list) else [reply] * len(operations)
        for operation, result in zip(operations, replies, strict=True):
            self._finish(operation, result)

    async def _expire(self, step: Step, key: bytes) -> None:
        operation = self._begin_operation(key, "expire", step.node)
        operation.ttl_ms = step.ttl_ms
        reply = await self._send(step.node, [b"PEXPIRE", key, b"%d" % step.ttl_ms])
        self._finish_if_key_existed(operation, reply)

    async def _update(self, step: Step, key: bytes) -> None:
        """Send an update: GETSET, SETNX, SETRANGE or APPEND.

        SETRANGE uses odd keys and APPEND even ones, so neither overwrites the bytes of the other.
        """
        operation = self._begin_operation(key, "update", step.node)
        operation.newest_only = True
        piece = self._new_value(operation, step)
        if step.verb == "getset":
            words = [b"GETSET", key, piece]
        elif step.verb == "setnx":
            words = [b"SETNX", key, piece]
        elif step.keys[0] % 2:
            words = [b"SETRANGE", key, b"%d" % (SETRANGE_SLOT_BYTES * (1 + operation.number)), piece]
        else:
            words = [b"APPEND", key, piece]
        reply = await self._send(step.node, words)
        if step.verb == "getset" and not isinstance(reply, ErrorReply | Lost):
            operation.base = reply if isinstance(reply, bytes) else b""
        self._finish(operation, ErrorReply("the key has a value") if reply == 0 else reply)

    async def find(self, node: int, keys: Sequence[bytes]) -> set[bytes] | None:
        """Return the keys that MGET finds; None if it fails. The history does not record this."""
        reply = await self._send(node, [b"MGET", *keys])
        if not isinstance(reply, list):
            return None
        return {key for key, value in zip(keys, reply, strict=True) if value is not None}

    async def scan(self, node: int) -> set[bytes] | None:
        """List all keys with SCAN; None if a page fails."""
        found: set[bytes] = set()
        cursor = b"0"
        while True:
            reply = await self._send(node, [b"SCAN", cursor, b"COUNT", b"7"])
            if not isinstance(reply, list):
                return None
            cursor, page = reply
            found.update(page)
            if cursor == b"0":
                return found

    async def flush(self, node: int) -> None:
        """Send FLUSHDB, and record it."""
        journal = self._journal
        flush = Flush(self.number, self._addresses[node][0], journal.now_ms())
        journal.history.add(flush)
        journal.answered(flush, await self._send(node, [b"FLUSHDB"]))
        journal.trace.note("flush", self.number, flush.node, flush.outcome, flush.reason)

    async def change(self, node: int, verb: ChangeVerb, target: int) -> TypedRequest:
        """Send a request to a counter or a collection. The arguments are those of ``draw_change``."""
        journal = self._journal
        number, name = len(journal.history.changes), self._addresses[node][0]
        change = draw_change(self.number, name, journal.now_ms(), verb, target, number)
        journal.history.add(change)
        reply = await self._send(node, command_of(change))
        if journal.answered(change, reply):
            take_reply(change, reply)
        details = (
            change.outcome,
            change.reason,
            change.found,
            *(part for pair in change.shown for part in pair),
        )
        journal.trace.note("change", self.number, name, *command_of(change), *details)
        return change

    async def use_queue(self, node: int, verb: QueueVerb, target: int) -> QueueRequest:
        """Push to a queue, pop from it, or read it whole."""
        journal, name = self._journal, self._addresses[node][0]
        request = draw_request(self.number, name, journal.now_ms(), verb, target, len(journal.history.queued))
        journal.history.add(request)
        words = request.command()
        reply = await self._send(node, words)
        if journal.answered(request, reply):
            request.take_reply(reply)
        journal.trace.note(
            "change", self.number, name, *words, request.outcome, request.reason, *request.jobs
        )
        return request

    def _begin_operation(self, key: bytes, kind: Kind, node: int) -> Operation:
        return self._journal.ask(self, key, kind, self._addresses[node][0])

    def _begin_operations(self, keys: Sequence[bytes], kind: Kind, node: int) -> list[Operation]:
        operations = [self._begin_operation(key, kind, node) for key in keys]
        if len(keys) > 1:
            self._journal.batches += 1
            for operation in operations:
                operation.batch = self._journal.batches
        return operations

    def _new_value(self, operation: Operation, step: Step) -> bytes:
        """Give an operation its time to live and a new value that names this client. Returns the value."""
        self.seq += 1
        operation.seq = self.seq
        operation.value = encode_value(self.number, self.seq, operation.key, step.size)
        if step.ttl_ms:
            operation.ttl_ms = step.ttl_ms
        return operation.value

    def _next_primary_quorum(self) -> int:
        """The PR or PW of the next request: 2 for every third request, and otherwise 0."""
        self._request_count += 1
        return min(2, len(self._addresses)) if self._request_count % 3 == 0 else 0

    def _with_context(self, operation: Operation, source: Operation | None) -> None:
        if source is not None and source.context:
            operation.context_given = source.context
            operation.context_of = source.number

    def _finish_with_context(self, operation: Operation, reply: object) -> None:
        if self._journal.answered(operation, reply) and isinstance(reply, bytes):
            operation.context = reply
            self._last_with_context[operation.key] = operation
        self._journal.close(operation)

    def _finish_if_key_existed(self, operation: Operation, reply: object) -> None:
        """Finish a DEL or PEXPIRE. The reply 0 means no such key, so it is recorded as an empty read."""
        if reply != 0:
            self._finish(operation, reply)
            return
        operation.kind, operation.newest_only, operation.ttl_ms = "read", True, NEVER
        self._finish(operation, reply)

    def _finish(self, operation: Operation, reply: object) -> None:
        self._journal.answered(operation, reply)
        self._journal.close(operation)

    # Connections.

    async def _send(self, node: int, *commands: Sequence[bytes]) -> object:
        """Send commands to a node. Returns the reply to the last one, or ``Lost``."""
        connection = await self._connections.connect(self._addresses[node][1])
        if isinstance(connection, Lost):
            return connection
        for words in commands:
            pending = connection.ask(encode(words))
        return await wait_for_reply(connection, pending, self._timeout_s)
