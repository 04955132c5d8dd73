"""Guards, the short leases on watched keys that ``commands/handlers/watching.py`` takes for an EXEC.

An EXEC that is not atomic checks its watched keys and runs its commands in separate steps. A guard is an
advisory lock that makes other transactions on the key fail in between. Writes without WATCH ignore it.

A guard exists only in the memory of the key's coordinator. It expires, because its holder may have died.
``local.py`` calls ``expire`` at each tick, and a guard counts until then. Guards have no holder id, so an
EXEC that has outlasted its lease may release the next one's guard early. Isolation has then already been
lost, as with any expired lease.
"""

from __future__ import annotations

from collections.abc import Callable


class Guards:
    """The guarded keys, by their digests.

    Args:
        now_ns: Gives the monotonic time.
    Attributes:
        length_ms: The time after which a new guard expires.
        check_new: Takes a bucket and a key, and raises ``Misrouted`` if this node must not grant a guard.
            Whoever will call ``take`` must call it first.
    """

    def __init__(self, now_ns: Callable[[], int], length_ms: int) -> None:
        self.length_ms = length_ms
        self.check_new: Callable[[bytes, bytes], None] | None = None
        self._now_ns = now_ns
        self._ends_ns: dict[bytes, int] = {}

    def __contains__(self, digest: bytes) -> bool:
        return digest in self._ends_ns

    def all(self) -> set[tuple[bytes, int]]:
        """Return the current guards, each as a tuple that differs from that of any later guard."""
        return set(self._ends_ns.items())

    def take(self, digest: bytes) -> None:
        self._ends_ns[digest] = self._now_ns() + self.length_ms * 1_000_000

    def release(self, digest: bytes) -> None:
        self._ends_ns.pop(digest, None)

    def expire(self, now_ns: int) -> None:
        if self._ends_ns:
            self._ends_ns = {digest: end_ns for digest, end_ns in self._ends_ns.items() if end_ns > now_ns}
