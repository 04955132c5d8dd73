"""Guards, the short leases on watched keys that ``commands/handlers/watching.py`` takes for an EXEC.

An EXEC that is not atomic checks its watched keys and runs its commands in separate steps. A guard is an
advisory lock that makes other transactions on the key fail in between. Writes without WATCH ignore it.

A guard exists only in the memory of the key's coordinator. It expires, because its holder may have died.
``local.py`` calls ``expire`` at each tick, and a guard counts until then. Each guard has an id, so an
EXEC that has outlasted its lease does not release the next one's guard.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

NO_GUARD: Final = 0
ANY_GUARD: Final = 1
"""In place of an id. Older releases have none: they grant each guard as 1, and release whichever exists."""


class _Lease(NamedTuple):
    guard_id: int
    end_ns: int


class Guards:
    """The guarded keys, by their digests.

    Args:
        now_ns: Gives the monotonic time.
        run: A random number for this start of the node, so that its ids differ from all others.
    Attributes:
        length_ms: The time after which a new guard expires.
        check_new: Takes a bucket and a key, and raises ``Misrouted`` if this node must not grant a guard.
            Whoever will call ``take`` must call it first.
    """

    def __init__(self, now_ns: Callable[[], int], length_ms: int, run: int) -> None:
        self.length_ms = length_ms
        self.check_new: Callable[[bytes, bytes], None] | None = None
        self._now_ns = now_ns
        # The ids stay within a signed 64-bit integer.
        self._last_id = ANY_GUARD + run // 4
        self._leases: dict[bytes, _Lease] = {}

    def id_of(self, digest: bytes) -> int:
        """Return the id of a key's guard, or ``NO_GUARD``."""
        lease = self._leases.get(digest)
        return NO_GUARD if lease is None else lease.guard_id

    def all(self) -> set[tuple[bytes, int]]:
        """Return the current guards, each as a tuple that differs from that of any later guard."""
        return {(digest, lease.guard_id) for digest, lease in self._leases.items()}

    def new_id(self) -> int:
        self._last_id += 1
        return self._last_id

    def take(self, digest: bytes, guard_id: int) -> None:
        """Guard a key. This replaces any guard, so the caller must have checked ``id_of``."""
        self._leases[digest] = _Lease(guard_id, self._now_ns() + self.length_ms * 1_000_000)

    def release(self, digest: bytes) -> None:
        self._leases.pop(digest, None)

    def expire(self, now_ns: int) -> None:
        if self._leases:
            self._leases = {digest: lease for digest, lease in self._leases.items() if lease.end_ns > now_ns}
