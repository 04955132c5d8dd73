"""Records the gets, puts and deletes of a simulated program in the history of its run."""

from __future__ import annotations

import asyncio
import inspect
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from typing import Any, Final
from weakref import WeakKeyDictionary

from sadik.errors import InvalidRequest, SadikError
from sadik.node.coordinator.embedded.coordinator import DEFAULT_BUCKET, Coordinator
from sadik.node.embedded_node import EmbeddedNode
from sadik.node.quorums.sizes import quorum_sizes_of
from sadik.sim.history import NEVER, History, Kind, Operation, Seen
from sadik.sim.records.recording import key_in
from sadik.sim.records.words import DisplayNames

_KINDS: Final[dict[str, Kind]] = {"get": "read", "put": "write", "delete": "delete"}
_CLIENT: Final[ContextVar[str]] = ContextVar("client", default="")
_TASK_NAME: Final = re.compile(r"c\d+")


@contextmanager
def as_client(name: str) -> Iterator[None]:
    """Record the requests of the block, and of the tasks that it starts, as those of one client.

    Session guarantees can be checked only for named clients. Outside a simulation this does nothing.
    """
    if not isinstance(name, str) or not name or _TASK_NAME.fullmatch(name):
        raise InvalidRequest(f"a client's name must be a text other than c0, c1 and so on, not {name!r}")
    token = _CLIENT.set(name)
    try:
        yield
    finally:
        # The end of a run unwinds the remaining coroutines outside of their contexts.
        if _CLIENT.get() == name:
            _CLIENT.reset(token)


class Journal:
    """Adds an ``Operation`` for each request. A task outside of ``as_client`` counts as an unnamed client."""

    def __init__(self, history: History, names: DisplayNames, now_ms: Callable[[], float]) -> None:
        self._history, self._names, self._now_ms = history, names, now_ms
        self._client_names: list[str] = []
        self._named: dict[str, int] = {}
        self._tasks: WeakKeyDictionary[Any, int] = WeakKeyDictionary()
        self._writes: Counter[int] = Counter()
        self._sizes: dict[str, set[int]] = {"n": set(), "r": set(), "w": set()}
        """The sizes that buckets have had during requests. 0 stands for a site-aware quorum."""

    async def record(
        self,
        machine: str,
        node: EmbeddedNode,
        method: str,
        call: Callable[..., Awaitable[Any]],
        /,
        *arguments: Any,
        **options: Any,
    ) -> Any:
        """Make a call that stands for a method of ``Coordinator``, and return its result."""
        given = _signature(method).bind(None, *arguments, **options).arguments
        key, bucket, value = given["key"], given.get("bucket", DEFAULT_BUCKET), given.get("value")
        if not (isinstance(key, bytes) and isinstance(bucket, bytes) and isinstance(value, bytes | None)):
            return await call(*arguments, **options)
        client, kind, operations = self._client(), _KINDS[method], self._history.operations
        self._writes[client] += kind != "read"
        self._names.learn(key)
        operation = Operation(
            number=len(operations),
            client=client,
            session=client,
            seq=self._writes[client],
            key=key_in(bucket, key),
            kind=kind,
            node=machine,
            start_ms=self._now_ms(),
            value=value,
        )
        operations.append(operation)
        self._add_settings(operation, node, bucket, given)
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
        return result

    def finish(self) -> None:
        """Complete the history's ``Setup``."""
        setup = self._history.setup
        setup.clients = tuple(self._client_names)
        setup.n, setup.r, setup.w = (sizes.pop() if len(sizes) == 1 else 0 for sizes in self._sizes.values())

    def _client(self) -> int:
        name = _CLIENT.get()
        numbers: Any = self._named if name else self._tasks
        number: int = numbers.setdefault(name or asyncio.current_task(), len(self._client_names))
        if number == len(self._client_names):
            self._client_names.append(name)
        return number

    def _add_settings(
        self, operation: Operation, node: EmbeddedNode, bucket: bytes, given: dict[str, Any]
    ) -> None:
        """Record the quorums and the TTL that a request has, by its arguments or by its bucket."""
        properties, n = node.buckets.properties(bucket), node.routing.effective_n(bucket)
        sizes = quorum_sizes_of(properties, None, n)
        defaults = {"n": n, "r": max(sizes.r, 0), "w": max(sizes.w, 0)}
        r_or_w = "w" if operation.writes else "r"
        quorum = str(given.get(r_or_w) or defaults[r_or_w])
        if quorum.isdecimal():
            setattr(operation, r_or_w, int(quorum))
        else:
            # An operation's 0 means the bucket's quorum, so that must not be a number either.
            defaults[r_or_w] = 0
        operation.pr, operation.pw = sizes.pr, sizes.pw
        for name, size in defaults.items():
            self._sizes[name].add(size)
        if operation.kind == "write":
            ttl_ms = str(given.get("ttl_ms") or properties.ttl_ms)
            operation.ttl_ms = int(ttl_ms) if ttl_ms.isdecimal() else NEVER


@cache
def _signature(name: str) -> inspect.Signature:
    return inspect.signature(getattr(Coordinator, name))
