"""The blocking client, for programs without an event loop.

A ``SyncClient`` runs the coroutines of a ``Client``, as far as possible in the calling thread. One daemon
thread does the rest (``shared_loop.py``). Any thread may call, and each should take a session of its own.

A fork copies no thread, so the copy of an open client in the new process can do nothing: calls are refused,
and closing it does nothing. Each process opens a client of its own.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Iterable
from contextlib import suppress
from time import monotonic as monotonic_s
from types import TracebackType
from typing import Self

from sadik.client.answers import Key, Reply
from sadik.client.client import Client
from sadik.client.cluster import Statistics
from sadik.client.key_requests import Only, Quorum
from sadik.client.limits import Limits
from sadik.client.session import Change, Session, new_value, payload_of
from sadik.client.sync_types import SyncCounter, SyncList, SyncMap, SyncQueue, SyncSet, SyncSortedSet
from sadik.client.waiting import LoopThread, Waiting, waits
from sadik.errors import InvalidRequest, Unavailable
from sadik.settings import Address


class SyncSession(Waiting):
    """A ``Session`` with blocking calls, which raise the same errors. ``SyncClient.session`` makes one."""

    # ``get`` and ``put`` do without ``waits``, whose additional coroutine would cost a tenth more CPU time.

    def get(
        self, key: Key, *, r: Quorum | None = None, pr: int | None = None, timeout_ms: int | None = None
    ) -> Reply:
        """The blocking ``Session.get``."""
        session: Session = self._wrapped
        until = session._cluster.deadline(timeout_ms, monotonic_s())
        return self._thread.run(session._requests.read(key, {"R": r, "PR": pr}, until))

    def put(
        self,
        key: Key,
        value: bytes | str,
        *,
        context: bytes | None = None,
        only: Only | None = None,
        ttl_ms: int | None = None,
        w: Quorum | None = None,
        pw: int | None = None,
        timeout_ms: int | None = None,
    ) -> bytes | None:
        """The blocking ``Session.put``."""
        session: Session = self._wrapped
        payload, options = payload_of(value), {"W": w, "PW": pw, "TTL_MS": ttl_ms}
        until = session._cluster.deadline(timeout_ms, monotonic_s())
        return self._thread.run(session._requests.write(key, payload, context, only, options, until))

    get_many = waits(Session.get_many)
    put_many = waits(Session.put_many)
    delete = waits(Session.delete)
    delete_many = waits(Session.delete_many)

    def update(
        self,
        key: Key,
        function: Change,
        *,
        ttl_ms: int | None = None,
        timeout_ms: int | None = None,
    ) -> bytes | None:
        """The blocking ``Session.update``.

        ``function`` runs in the calling thread, and may use the client.
        """
        update = self._wrapped._update(key, ttl_ms, timeout_ms)
        while True:
            value = new_value(function(self._thread.run(update.read())))
            if self._thread.run(update.write(value)):
                return value

    def forget(self, key: Key | None = None) -> None:
        async def forget() -> None:
            self._wrapped.forget(key)

        self._thread.run(forget())

    def counter(self, key: Key, *, timeout_ms: int | None = None) -> SyncCounter:
        return SyncCounter(self._wrapped.counter(key, timeout_ms=timeout_ms), self._thread)

    def set(self, key: Key, *, timeout_ms: int | None = None) -> SyncSet:
        return SyncSet(self._wrapped.set(key, timeout_ms=timeout_ms), self._thread)

    def map(self, key: Key, *, timeout_ms: int | None = None) -> SyncMap:
        return SyncMap(self._wrapped.map(key, timeout_ms=timeout_ms), self._thread)

    def sorted_set(self, key: Key, *, timeout_ms: int | None = None) -> SyncSortedSet:
        return SyncSortedSet(self._wrapped.sorted_set(key, timeout_ms=timeout_ms), self._thread)

    def list(self, key: Key, *, timeout_ms: int | None = None) -> SyncList:
        return SyncList(self._wrapped.list(key, timeout_ms=timeout_ms), self._thread)

    def queue(self, key: Key, *, timeout_ms: int | None = None) -> SyncQueue:
        return SyncQueue(self._wrapped.queue(key, timeout_ms=timeout_ms), self._thread)


class SyncClient(SyncSession):
    """A ``Client`` with blocking calls.

        with SyncClient(["127.0.0.1:7379"]) as client:
            client.put("greeting", b"hello")

    Args and errors are those of ``Client``.
    """

    properties = waits(Client.properties)
    set_properties = waits(Client.set_properties)

    def __init__(
        self,
        addresses: Iterable[str | Address],
        *,
        bucket: bytes | str = b"0",
        user: str = "default",
        secret: bytes | str | None = None,
        tls: str | os.PathLike[str] | ssl.SSLContext | None = None,
        monotonic: bool = True,
        limits: Limits | None = None,
    ) -> None:
        self._client = Client(
            addresses,
            bucket=bucket,
            user=user,
            secret=secret,
            tls=tls,
            monotonic=monotonic,
            limits=limits,
        )
        super().__init__(self._client, LoopThread())

    def open(self) -> Self:
        """Connect, and fetch the layout. A closed client may be opened again."""
        self._thread.start()
        try:
            self._thread.run(self._client.open())
        except BaseException:
            self._thread.stop()
            raise
        return self

    def close(self) -> None:
        """Close all connections. Running calls of other threads raise ``Unavailable``."""
        if self._thread.is_running:
            # Another thread may have closed it since.
            with suppress(InvalidRequest, Unavailable):
                self._thread.run(self._client.close())
            self._thread.stop()

    def __enter__(self) -> Self:
        return self.open()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def session(self, *, monotonic: bool | None = None) -> SyncSession:
        return SyncSession(self._client.session(monotonic=monotonic), self._thread)

    def statistics(self) -> Statistics:
        async def statistics() -> Statistics:
            return self._client.statistics()

        return self._thread.run(statistics())
