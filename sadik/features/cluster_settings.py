"""Cluster-wide settings, such as ``notify-keyspace-events``, in a table that gossip replicates.

The table is one value in the engine's system table. Each setting is a last-write-wins register with its own
timestamp. Gossip calls ``ClusterSettings.export`` and ``ClusterSettings.merge``.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Annotated, Final

import msgspec

from sadik.comms.messages import Kind, Name, Packed, Unsigned, decoded, encode
from sadik.env.listeners import Listeners
from sadik.errors import LimitReached, ProtocolError
from sadik.members.metadata import checked_increment
from sadik.members.persistence import reading
from sadik.members.summary import TableSummary
from sadik.node.node import Node
from sadik.storage.engine import Engine

_RECORD: Final = b"settings"
_SETTINGS_MAX: Final = 64
_Value = Annotated[str, msgspec.Meta(max_length=1024)]


class SharedSettings(Packed, array_like=True, frozen=True):
    """The table as stored and sent. Each setting has the time of its change in ms, and its value."""

    settings: dict[Name, tuple[Unsigned, _Value]]


def stored_settings(engines: Iterable[Engine]) -> SharedSettings:
    """The merged tables of some engines. Raises ``CorruptRecord``."""
    settings: dict[str, tuple[int, str]] = {}
    for value in (value for engine in engines for name, value in engine.system_items() if name == _RECORD):
        with reading(ClusterSettings.name):
            table = msgspec.msgpack.decode(value, type=SharedSettings).settings
        settings |= {name: max(setting, settings.get(name, setting)) for name, setting in table.items()}
    return SharedSettings(settings)


def decode_settings(data: bytes) -> dict[str, tuple[int, str]]:
    """The table in a ``ClusterSettings.export``. Raises ``ProtocolError``."""
    return decoded(data, SharedSettings).settings


class ClusterSettings:
    """The settings as one node knows them.

    Attributes:
        on_change: Called after a change, here or elsewhere.
    """

    name: Final = "settings"

    def __init__(self, node: Node) -> None:
        self.on_change: Listeners[[]] = Listeners()
        self.summary = TableSummary()
        self._node, self._engine = node, node.engine
        self._settings: dict[str, tuple[int, str]] = {}
        self._adopt(stored_settings([self._engine]).settings)
        # Older versions of Sadik push their changes with this message.
        node.peers.serve(Kind.SETTINGS, lambda peer, table: bytes((self.merge(table),)))
        node.members.share(self)
        self.on_change.subscribe(node.members.local_change)

    def get(self, name: str) -> str:
        """Return the value of a setting; empty if it has never been set."""
        _, value = self._settings.get(name, (0, ""))
        return value

    async def change(self, name: str, value: str) -> None:
        """Change a setting here and on all connected nodes. Gossip informs those that do not answer.

        The caller validates the name and the value. ``_Value`` limits the length only when a table is
        decoded, so a longer value would be rejected by all peers, and at the next start.
        """
        async with self._node.members.changing(self, name.encode()):
            # The change must win over the value that it replaces, even if that came from a faster clock.
            last_changed_ms, _ = self._settings.get(name, (0, ""))
            changed_ms = max(self._node.clock.wall_ms(), checked_increment(last_changed_ms))
            await self._node.sync.secure(self._persist(self._settings | {name: (changed_ms, value)}))

    async def add_missing(self, values: Mapping[str, str]) -> list[str]:
        """Add the unset settings, with timestamp 0 so that any change wins. Returns their names.

        Args:
            values: Settings from ``decode_settings``, which has validated them.
        """
        missing = {name: (0, value) for name, value in values.items() if name not in self._settings}
        if len(self._settings | missing) > _SETTINGS_MAX:
            raise LimitReached(f"too many cluster settings: the limit is {_SETTINGS_MAX}")
        if missing:
            await self._node.sync.secure(self._persist(self._settings | missing))
        return [*missing]

    def export(self, keys: Iterable[bytes] | None = None) -> bytes:
        """Encode the table for ``merge`` on another node. It is small, so ``keys`` is ignored."""
        return encode(SharedSettings(self._settings))

    def merge(self, data: bytes) -> bool:
        """Merge another node's export; True if anything changed. Raises like ``SharedTable.merge``."""
        remote = decode_settings(data)
        # Equal timestamps are decided by the values, so that all nodes agree. The default of -1 lets a
        # setting from ``add_missing``, with timestamp 0, count as new.
        newer = {
            name: setting for name, setting in remote.items() if setting > self._settings.get(name, (-1, ""))
        }
        if len(self._settings | newer) > _SETTINGS_MAX:
            raise ProtocolError(f"the merged settings table would have more than {_SETTINGS_MAX} settings")
        if newer:
            self._persist(self._settings | newer)
        return bool(newer)

    def _persist(self, settings: dict[str, tuple[int, str]]) -> int:
        """Persist a new table, and notify the listeners. Returns the engine's ticket for fsync."""
        ticket = self._engine.system_put(_RECORD, encode(SharedSettings(settings)))
        self._adopt(settings)
        self.on_change()
        return ticket

    def _adopt(self, settings: dict[str, tuple[int, str]]) -> None:
        """Adopt a table in memory, and update the summary that gossip compares."""
        self._settings = settings
        for name, setting in settings.items():
            self.summary.put(name.encode(), msgspec.msgpack.encode((name, *setting)))
