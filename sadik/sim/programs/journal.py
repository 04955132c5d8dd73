"""Records the gets, puts and deletes of a simulated program in the history of its run."""

from __future__ import annotations

import asyncio
import inspect
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import cache
from itertools import count
from typing import Any, Final
from weakref import WeakKeyDictionary

from sadik.errors import SadikError
from sadik.node.coordinator.embedded.coordinator import DEFAULT_BUCKET, Coordinator
from sadik.sim.history import History, Kind, Operation, Seen
from sadik.sim.records.recording import key_in
from sadik.sim.records.words import DisplayNames

_KINDS: Final[dict[str, Kind]] = {"get": "read", "put": "write", "delete": "delete"}


class Journal:
    """Adds an ``Operation`` for each request. Each task of the program is a client."""

    def __init__(self, history: History, names: DisplayNames, now_ms: Callable[[], float]) -> None:
        self._history, self._names, self._now_ms = history, names, now_ms
        self._clients: WeakKeyDictionary[Any, int] = WeakKeyDictionary()
        self._numbers = count()
        self._writes: Counter[int] = Counter()

    async def record(
        self,
        node: str,
        method: Callable[..., object],
        call: Callable[..., Awaitable[Any]],
        /,
        *arguments: Any,
        **options: Any,
    ) -> Any:
        """Make a call that stands for a method of ``Coordinator``, and return its result."""
        given = _signature(method.__name__).bind(None, *arguments, **options).arguments
        key, bucket, value = given["key"], given.get("bucket", DEFAULT_BUCKET), given.get("value")
        if not (isinstance(key, bytes) and isinstance(bucket, bytes) and isinstance(value, bytes | None)):
            return await call(*arguments, **options)
        if (client := self._clients.get(task := asyncio.current_task())) is None:
            client = self._clients[task] = next(self._numbers)
        kind, operations = _KINDS[method.__name__], self._history.operations
        self._writes[client] += kind != "read"
        self._names.learn(key)
        fields = len(operations), client, client, self._writes[client], key_in(bucket, key)
        operations.append(operation := Operation(*fields, kind, node, self._now_ms(), value=value))
        try:
            result = await call(*arguments, **options)
        except SadikError as error:
            operation.outcome = "unknown" if getattr(error, "maybe_applied", False) else "refused"
            operation.end_ms, operation.reason = self._now_ms(), str(error)
            raise
        operation.end_ms, operation.outcome = self._now_ms(), "done"
        if kind == "read":
            operation.values, operation.context = tuple(map(Seen, result.values)), result.context
        else:
            operation.context_given, operation.context = given.get("context") or b"", result or b""
            operation.ttl_ms = given.get("ttl_ms") or operation.ttl_ms
        return result


@cache
def _signature(name: str) -> inspect.Signature:
    return inspect.signature(getattr(Coordinator, name))
