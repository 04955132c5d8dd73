"""The compare-and-set loop of ``Session.update``. Each round reads a key, and writes it if unchanged."""

from __future__ import annotations

import asyncio
from typing import Final

from sadik.client.answers import Key, Reply
from sadik.client.cluster import Cluster
from sadik.client.key_requests import KeyRequests, Only
from sadik.env.backoff import Backoff
from sadik.errors import ConditionFailed, Unavailable

_PAUSES: Final = Backoff(2, 200)
_SPARE_S: Final = 0.05
"""A round starts only with this much time to spare. A write that times out has an unknown outcome."""


class Update:
    """One read-modify-write. The caller alternates ``read`` and ``write`` until ``write`` returns True.

    The caller's function runs between the two, so a synchronous client can run it in the caller's thread.
    """

    def __init__(
        self, cluster: Cluster, requests: KeyRequests, key: Key, ttl_ms: int | None, timeout_ms: int | None
    ) -> None:
        self._cluster = cluster
        self._requests = requests
        self._key = key
        self._ttl_ms = ttl_ms
        self._timeout_ms = timeout_ms
        self._until = self._begun = 0.0
        self._rounds = 0
        self._seen = Reply((), b"")

    async def read(self) -> bytes | None:
        """The value of the key; None if it has none."""
        if not self._rounds:
            self._until = self._cluster.deadline(self._timeout_ms)
        self._rounds += 1
        self._begun = asyncio.get_running_loop().time()
        self._seen = await self._requests.read(self._key, {}, self._until)
        return self._seen.value

    async def write(self, value: bytes | None) -> bool:
        """Replace the value that was read last. Returns False, after a pause, if the key has changed.

        Raises:
            ConditionFailed: The key has changed, and there is no time for another round.
        """
        loop, is_new = asyncio.get_running_loop(), self._seen.value is None
        if is_new and value is None:
            return True
        if loop.time() >= self._until:
            raise Unavailable("the update timed out before its write was sent; nothing was done")
        only: Only = "new" if is_new else "unchanged"
        options = {} if value is None else {"TTL_MS": self._ttl_ms}
        try:
            await self._requests.write(self._key, value, self._seen.context, only, options, self._until)
        except ConditionFailed:
            pause_s, took_s = self._cluster.pause_s(self._rounds, _PAUSES), loop.time() - self._begun
            if loop.time() + pause_s + 2 * took_s + _SPARE_S >= self._until:
                raise ConditionFailed(
                    f"update failed: concurrent writes changed the key in all {self._rounds} attempt(s); "
                    "nothing was done"
                ) from None
            await asyncio.sleep(pause_s)
            return False
        return True
