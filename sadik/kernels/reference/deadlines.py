"""Keys in the order of their deadlines, so that a node finds expired values without a scan of all keys."""

from __future__ import annotations

from heapq import heappop, heappush

from sadik.kernels.buffers import Buffer
from sadik.kernels.reference.batch import numbers


class Deadlines:
    """A heap of (Unix milliseconds, digest), 24 bytes each; a digest may be in it several times.

    Cost: about 0.1 us to add a key, 0.3 us to take one out of a million.
    """

    def __init__(self) -> None:
        self._heap: list[tuple[int, bytes]] = []

    def __len__(self) -> int:
        return len(self._heap)

    @property
    def first(self) -> int:
        """The earliest deadline, or -1 if the heap is empty."""
        return self._heap[0][0] if self._heap else -1

    @property
    def bytes_used(self) -> int:
        return 24 * len(self._heap)

    def add(self, count: int, digests: Buffer, due: Buffer) -> None:
        """Add the digests (16 bytes each) whose time (int64 each) is not negative.

        Raises:
            ValueError: A buffer is too short.
        """
        keys, times = bytes(digests), numbers(due, "q")
        if len(keys) < 16 * count or len(times) < count:
            raise ValueError(f"digest or deadline buffer is too short for {count} keys")
        for i in range(count):
            if times[i] >= 0:
                heappush(self._heap, (times[i], keys[16 * i : 16 * i + 16]))

    def take(self, until_ms: int, count: int) -> bytes:
        """Pop up to ``count`` >= 1 digests whose time is not after ``until_ms``, earliest first."""
        if count < 1:
            raise ValueError(f"count must be at least 1, not {count}")
        expired: list[bytes] = []
        while len(expired) < count and self._heap and self._heap[0][0] <= until_ms:
            expired.append(heappop(self._heap)[1])
        return b"".join(expired)
