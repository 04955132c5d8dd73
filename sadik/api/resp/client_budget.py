"""One limit for the requests, open transactions and unread replies of all clients (``maxmemory-clients``)."""

from __future__ import annotations

from typing import Final, Protocol

from sadik.commands.core.session import Session
from sadik.features.limit_hits import LimitHits
from sadik.node.data.memory import MemoryLimit

_DEFAULT_SHARE: Final = 0.1
_TIGHT_SHARE: Final = 0.7
"""The default budget applies only above this share of the memory limit. Below it, a burst is harmless."""


class BufferedClient(Protocol):
    """The part of ``RespConnection`` that the budget needs."""

    session: Session

    def waiting_bytes(self) -> int: ...

    def disconnect(self, reason: str) -> None: ...


class ClientBudget:
    """Disconnects the clients with the largest buffers while the total exceeds the budget.

    Attributes:
        setting: Bytes, or percent of the node's memory limit with a ``%``. With "0" the default holds.
    """

    def __init__(self, memory: MemoryLimit, hits: LimitHits) -> None:
        self.setting = "0"
        self._memory, self._hits = memory, hits
        self._sizes: dict[BufferedClient, int] = {}
        self._total = 0

    def note(self, connection: BufferedClient) -> None:
        """Count the buffers of a connection anew, and enforce the budget."""
        self._count(connection)
        if not 0 < (bytes_max := self._bytes_max()) < self._total:
            return
        for client in list(self._sizes):
            self._count(client)
        by_size = sorted(self._sizes, key=self._sizes.__getitem__)
        # By default one client alone may fill its output limit, so that the largest value can be read.
        while self._total > bytes_max and len(by_size) > (self.setting == "0"):
            largest = by_size.pop()
            self._total -= self._sizes.pop(largest)
            self._hits.note("client_buffers")
            largest.disconnect(f"the buffers of all clients exceed {bytes_max} bytes (maxmemory-clients)")

    def _count(self, connection: BufferedClient) -> None:
        self._total -= self._sizes.pop(connection, 0)
        if (size := connection.waiting_bytes()) and not connection.session.no_evict:
            self._sizes[connection] = size
            self._total += size

    def _bytes_max(self) -> int:
        memory = self._memory
        if self.setting.endswith("%"):
            return memory.bytes_max * int(self.setting[:-1]) // 100
        is_tight = memory.used_bytes > _TIGHT_SHARE * memory.bytes_max
        return int(self.setting) or int(_DEFAULT_SHARE * memory.bytes_max) * is_tight
