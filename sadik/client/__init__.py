"""The Python client. It tracks causal contexts, and sends each request to a replica of its key.

    async with Client(["127.0.0.1:7379", "127.0.0.1:7389"], bucket="carts") as client:
        cart = await client.get("ann")
        await client.put("ann", b"milk, bread")     # replaces exactly what the read saw

``docs/python.md`` is the tutorial. The package imports no server code, and loads its names lazily.

A call goes from ``session.py`` and ``key_requests.py`` (contexts, monotonic reads) or from ``types.py``
(counters, collections) through ``cluster.py`` (routing, retries) and ``pool.py`` to ``connection.py``.
``sync.py`` is the blocking wrapper, and ``blocking_calls.py`` runs its calls.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sadik.client.answers import ManyFailed, Reply, Sibling, StaleRead
    from sadik.client.client import Client
    from sadik.client.cluster import Statistics
    from sadik.client.limits import Limits
    from sadik.client.lists import List, Queue
    from sadik.client.session import Session
    from sadik.client.sync import SyncClient, SyncSession
    from sadik.client.sync_types import SyncCounter, SyncList, SyncMap, SyncQueue, SyncSet, SyncSortedSet
    from sadik.client.types import Counter, Map, Set, SortedSet

_HOMES = {
    "Client": "client",
    "Counter": "types",
    "Limits": "limits",
    "List": "lists",
    "ManyFailed": "answers",
    "Map": "types",
    "Queue": "lists",
    "Reply": "answers",
    "Session": "session",
    "Set": "types",
    "Sibling": "answers",
    "SortedSet": "types",
    "StaleRead": "answers",
    "Statistics": "cluster",
    "SyncClient": "sync",
    "SyncCounter": "sync_types",
    "SyncList": "sync_types",
    "SyncMap": "sync_types",
    "SyncQueue": "sync_types",
    "SyncSession": "sync",
    "SyncSet": "sync_types",
    "SyncSortedSet": "sync_types",
}

__all__ = [
    "Client",
    "Counter",
    "Limits",
    "List",
    "ManyFailed",
    "Map",
    "Queue",
    "Reply",
    "Session",
    "Set",
    "Sibling",
    "SortedSet",
    "StaleRead",
    "Statistics",
    "SyncClient",
    "SyncCounter",
    "SyncList",
    "SyncMap",
    "SyncQueue",
    "SyncSession",
    "SyncSet",
    "SyncSortedSet",
]


def __getattr__(name: str) -> object:
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value: object = getattr(importlib.import_module(f"{__name__}.{_HOMES[name]}"), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
