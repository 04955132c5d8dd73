"""A simulated client that uses a session of the Python client.

The session chooses nodes, remembers contexts, and reports stale reads.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from sadik.client.client import Client
from sadik.client.limits import Limits
from sadik.client.session import Session
from sadik.env.entropy import Entropy
from sadik.errors import SadikError
from sadik.sim.clients.client import SimClient
from sadik.sim.clients.replies import seen_values
from sadik.sim.history import Operation
from sadik.sim.history import Session as SessionRecord
from sadik.sim.profiles.run_plan import Step

_LIMITS: Final = Limits(
    timeout_ms=1500, attempt_timeout_ms=400, connect_timeout_ms=300, refresh_interval_ms=1000
)


class SessionClient(SimClient):
    """A ``SimClient`` whose reads and writes of strings become a session's get, put and delete."""

    def __init__(self, *arguments: Any, entropy: Entropy, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self._entropy = entropy
        self._client: Client | None = None
        self._journal.history.add(SessionRecord(self.number))

    @property
    def stale_reads(self) -> int:
        """The number of stale reads that the session has retried or reported."""
        return 0 if self._client is None else self._client.statistics().stale

    async def take(self, step: Step) -> None:
        """Run one step. A step with several keys sends one request for each."""
        if step.verb in ("flush", "add", "remove", "reset", "look", "push", "pop", "wait", "browse"):
            await super().take(step)
            return
        for number in step.keys:
            await self._take(step, b"k%d" % number)

    async def _take(self, step: Step, key: bytes) -> None:
        match step.verb:
            case "read" | "get" | "mget":
                await self.read(step.node, key)
            case "rmw":
                if (await self.read(step.node, key)).outcome == "done":
                    await self._write(step, key)
            case "delete" | "del":
                await self._write(step, key, self._explicit_context_source(step, key), deletes=True)
            case "put":
                await self._write(step, key, self._explicit_context_source(step, key))
            case "forge":
                await self._write(step, key, b"")
            case _:
                await self._write(step, key)

    async def read(self, node: int, key: bytes, *, primaries: int = 0) -> Operation:
        """Read a key through the session, which ignores ``node`` and ``primaries``."""
        operation = self._journal.ask(self, key, "read", "")
        result = await self._call(operation, lambda session: session.get(key))
        if operation.outcome == "done":
            operation.context = result.context
            operation.values = seen_values(result.siblings)
            self._last_with_context[key] = operation
        self._journal.close(operation)
        return operation

    def _explicit_context_source(self, step: Step, key: bytes) -> Operation | None:
        """For about half of the steps, the last read of the key.

        The write then passes that read's context, which may be older than the session's.
        """
        return self._last_with_context.get(key) if step.node % 2 else None

    async def _write(
        self, step: Step, key: bytes, chosen: Operation | bytes | None = None, *, deletes: bool = False
    ) -> None:
        """Put or delete a key with the ``chosen`` context, or with the session's if that is None."""
        operation = self._journal.ask(self, key, "delete" if deletes else "write", "")
        explicit: bytes | None = None
        if isinstance(chosen, Operation):
            operation.context_of, explicit = chosen.number, chosen.context
        elif chosen is not None:
            operation.context_of, explicit = operation.number, chosen
        if explicit is not None:
            operation.context_given = explicit
        elif self._client is not None:
            operation.context_given = self._client._contexts.context(key)
        if deletes:
            context = await self._call(operation, lambda session: session.delete(key, context=explicit))
        else:
            value = self._new_value(operation, step)
            ttl_ms = step.ttl_ms or None
            context = await self._call(
                operation, lambda session: session.put(key, value, context=explicit, ttl_ms=ttl_ms)
            )
        if operation.outcome == "done" and context is not None:
            operation.context = context
        self._journal.close(operation)

    async def _call(self, operation: Operation, call: Callable[[Session], Awaitable[Any]]) -> Any:
        """Call the session, and record the outcome. Returns the call's result, or None on failure."""
        try:
            result = await call(await self._open_client())
        except SadikError as error:
            operation.end_ms = self._journal.now_ms()
            maybe = operation.writes and getattr(error, "maybe_applied", False)
            operation.outcome = "unknown" if maybe else "refused"
            operation.reason = f"{type(error).__name__}: {error}"
            return None
        operation.end_ms = self._journal.now_ms()
        operation.outcome = "done"
        return result

    async def _open_client(self) -> Client:
        if self._client is None:
            addresses: Sequence[Any] = [address for _, address in self._addresses]
            client = Client(addresses, limits=_LIMITS, entropy=self._entropy)
            self._client = await client.open()
        return self._client
