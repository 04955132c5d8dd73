"""The blocking data types: they support Python's container syntax, and have the methods of the async ones."""

from __future__ import annotations

import inspect
from collections.abc import Iterator

import pytest

from sadik.client import SyncClient, lists, sync_types, types
from tests.api.resp_node import node_in_thread


@pytest.fixture
def sync_client() -> Iterator[SyncClient]:
    with node_in_thread() as address, SyncClient([address]) as client:
        yield client


def test_blocking_types_support_python_container_syntax(sync_client):
    """``in``, ``len``, ``for`` and ``[]``."""
    fruit, ann, board = sync_client.set("w1"), sync_client.map("w2"), sync_client.sorted_set("w3")
    fruit.add("apple", "pear")
    assert "apple" in fruit
    assert "fig" not in fruit
    assert (len(fruit), sorted(fruit), fruit.key) == (2, [b"apple", b"pear"], b"w1")
    ann["name"] = "Ann"
    ann["age"] = "41"
    del ann["age"]
    assert (ann["name"], list(ann), list(ann.items())) == (b"Ann", [b"name"], [(b"name", b"Ann")])
    assert (len(ann), "name" in ann, "age" in ann) == (1, True, False)
    with pytest.raises(KeyError):
        ann["age"]
    with pytest.raises(KeyError):
        del ann["age"]
    board.add({"ann": 2, "bob": 1})
    assert ("ann" in board, len(board), board.range(0, 1)) == (True, 2, [(b"bob", 1.0)])
    assert sync_client.counter("w4").add(5) == sync_client.session().counter("w4").value() == 5


def test_blocking_and_async_types_have_the_same_methods():
    """Names, parameters, and what help() shows."""
    for name in ("Counter", "Set", "Map", "SortedSet", "List", "Queue"):
        async_class, sync_class = (
            getattr(lists if name in vars(lists) else types, name),
            getattr(sync_types, f"Sync{name}"),
        )
        for call, method in inspect.getmembers(async_class, inspect.isfunction):
            if call.startswith("_") or call in ("items", "pages"):
                continue
            own = getattr(sync_class, call)
            assert inspect.signature(own) == inspect.signature(method), (name, call)
            assert own.__doc__ == method.__doc__
