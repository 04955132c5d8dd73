"""Counters and collections with blocking calls, and with Python's container protocols."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator

from sadik.client.answers import Key
from sadik.client.lists import List, Queue
from sadik.client.shared_loop import enter_task
from sadik.client.types import Counter, Handle, Map, Set, SortedSet
from sadik.client.waiting import Waiting, waits


class SyncHandle(Waiting):
    """A ``Handle`` with blocking calls."""

    exists = waits(Handle.exists)
    delete = waits(Handle.delete)
    expire = waits(Handle.expire)
    persist = waits(Handle.persist)
    ttl_ms = waits(Handle.ttl_ms)

    @property
    def key(self) -> bytes:
        key: bytes = self._wrapped.key
        return key

    def _items[Item](self, pages: AsyncIterator[list[Item]]) -> Iterator[Item]:
        """Iterate over the items of some pages. Each page is fetched when it is needed."""

        async def following() -> list[Item] | None:
            # The loop can only close a generator that its own thread has started.
            await enter_task()
            return await anext(pages, None)

        while (page := self._thread.run(following())) is not None:
            yield from page


class SyncCollection(SyncHandle):
    """A blocking handle of a collection, which supports ``in`` and ``len``."""

    def __contains__(self, element: Key) -> bool:
        must_be_visible: bool = self._thread.run(self._wrapped.contains(element))
        return must_be_visible

    def __len__(self) -> int:
        size: int = self._thread.run(self._wrapped.size())
        return size


class SyncCounter(SyncHandle):
    """A ``Counter`` with blocking calls."""

    add = waits(Counter.add)
    add_float = waits(Counter.add_float)
    value = waits(Counter.value)
    float_value = waits(Counter.float_value)
    set = waits(Counter.set)


class SyncSet(SyncCollection):
    """A ``Set`` with blocking calls. It supports ``in``, ``len`` and ``for``."""

    add = waits(Set.add)
    remove = waits(Set.remove)
    contains = waits(Set.contains)
    contains_many = waits(Set.contains_many)
    size = waits(Set.size)
    value = waits(Set.value)
    sample = waits(Set.sample)
    pop = waits(Set.pop)
    union = waits(Set.union)
    intersection = waits(Set.intersection)
    difference = waits(Set.difference)

    def __iter__(self) -> Iterator[bytes]:
        return self._items(self._wrapped.pages())


class SyncMap(SyncCollection):
    """A ``Map`` with blocking calls. It supports ``[field]``, ``in``, ``len`` and ``for``."""

    get = waits(Map.get)
    get_many = waits(Map.get_many)
    set = waits(Map.set)
    set_many = waits(Map.set_many)
    set_new = waits(Map.set_new)
    add = waits(Map.add)
    add_float = waits(Map.add_float)
    remove = waits(Map.remove)
    contains = waits(Map.contains)
    size = waits(Map.size)
    value = waits(Map.value)

    def __getitem__(self, field: Key) -> bytes:
        """The value of a field. Raises KeyError if the field does not exist."""
        value = self.get(field)
        if value is None:
            raise KeyError(field)
        return value

    def __setitem__(self, field: Key, value: Key) -> None:
        self.set(field, value)

    def __delitem__(self, field: Key) -> None:
        """Remove a field. Raises KeyError if the field does not exist."""
        if not self.remove(field):
            raise KeyError(field)

    def __iter__(self) -> Iterator[bytes]:
        return (field for field, _ in self.items())

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """Names and values of the fields, in pages."""
        return self._items(self._wrapped.pages())


class SyncSortedSet(SyncCollection):
    """A ``SortedSet`` with blocking calls. It supports ``in`` and ``len``."""

    add = waits(SortedSet.add)
    increment = waits(SortedSet.increment)
    remove = waits(SortedSet.remove)
    score = waits(SortedSet.score)
    score_many = waits(SortedSet.score_many)
    contains = waits(SortedSet.contains)
    rank = waits(SortedSet.rank)
    size = waits(SortedSet.size)
    count = waits(SortedSet.count)
    value = waits(SortedSet.value)
    range = waits(SortedSet.range)
    range_by_score = waits(SortedSet.range_by_score)
    pop_lowest = waits(SortedSet.pop_lowest)
    pop_highest = waits(SortedSet.pop_highest)
    remove_range = waits(SortedSet.remove_range)
    remove_by_score = waits(SortedSet.remove_by_score)


class SyncList(SyncCollection):
    """A ``List`` with blocking calls. It supports ``in`` and ``len``."""

    push_left = waits(List.push_left)
    push_right = waits(List.push_right)
    pop_left = waits(List.pop_left)
    pop_right = waits(List.pop_right)
    size = waits(List.size)
    contains = waits(List.contains)
    range = waits(List.range)
    remove = waits(List.remove)
    trim = waits(List.trim)


class SyncQueue(SyncHandle):
    """A ``Queue`` with blocking calls. ``for`` waits for jobs until its loop is left."""

    put = waits(Queue.put)
    size = waits(Queue.size)

    def __iter__(self) -> Iterator[bytes]:
        return self._items(self._wrapped.pages())
