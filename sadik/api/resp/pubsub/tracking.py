"""Client-side caching (CLIENT TRACKING): records the keys that clients have read, and invalidates them.

Each replica sends this node a *notice* of each write in a tracked bucket
(``features/events/invalidations.py``). A notice names the key and a *fingerprint* of the written record,
which identifies the write across replicas. A *gap* means that any key may have changed unnoticed, so the
client must invalidate all keys.

A notice may overtake the reply of a read that still saw the old value. So if a key changes while it is being
read, its invalidation is sent after the reply.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import Counter, OrderedDict
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from sadik.api.resp.pubsub.tracking_redirects import Redirects, RedirectTarget
from sadik.commands.core.arguments import option_word
from sadik.commands.core.replies import push
from sadik.commands.execution.admission import QUEUED
from sadik.comms.peers import Peers
from sadik.env.awaiting import until
from sadik.features.access.permissions import Permission
from sadik.features.events.invalidations import FOLLOW_MS, ChangeNotice, ChangeNotices
from sadik.features.limit_hits import LimitHits
from sadik.features.transactions.calls import CallOrigin
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.data.items import digest_of_key
from sadik.node.data.store import Store

if TYPE_CHECKING:
    from sadik.api.resp.connection import RespConnection
    from sadik.commands.core.job import Job
    from sadik.commands.core.session import Session
    from sadik.ids import NodeId

CACHING: Final = {b"YES": "optin", b"NO": "optout"}
"""The mode that each word of CLIENT CACHING is for."""
KEYS_MAX: Final = 1_000_000
"""The default of ``tracking-table-max-keys``."""
TABLE_BYTES_MAX: Final = 1 << 30
_MEMORY_SHARE: Final = 0.2
"""The table takes at most this part of the node's memory limit."""
_ENTRY_BYTES: Final = 500
"""The memory of one key of one connection, without the key's own bytes."""
_BUCKETS_MAX: Final = 64
"""The most buckets that are tracked for a connection. Beyond that, all its cached keys are invalidated."""
_BUSY_MAX: Final = 32_768
"""If a connection's running commands have more keys than this, all its cached keys are invalidated."""
_FINGERPRINTS_MAX: Final = 16_384
_UNKNOWN: Final = [-1]
"""The fingerprints of a change whose author is unknown."""
_REPLICAS_S: Final = 0.05
"""The longest wait of a broadcast for the notices of all replicas."""
_SESSION_COMMANDS: Final = frozenset({"select", "sadik.use", "auth", "hello", "client|tracking"})
"""After one of these commands, the later commands of an EXEC may read keys that are not tracked."""

_Address = tuple[bytes, bytes]
"""The address of a key: its bucket and its name."""


class Tracker:
    """The state of CLIENT TRACKING for one connection.

    Attributes:
        mode: ``bcast``, ``optin``, ``optout``, or empty.
        prefixes: The tracked prefixes, sorted. No prefix begins with another one.
        is_marked: CLIENT CACHING has made the next command an exception.
        is_broken: The connection that gets the invalidations is gone.
        buckets: The buckets that the connection has used.
        keys: The keys that the client may have cached.
        reading, writing: The keys of the commands in flight. Writes are recorded only with NOLOOP.
        changes: The fingerprints of the changes to these keys while the commands were in flight.
        has_gap: Any of these keys may have changed unnoticed.
    """

    def __init__(self, table: TrackingTable, session: Session) -> None:
        self.table, self.session = table, session
        self.mode = ""
        self.prefixes: list[bytes] = []
        self.redirect: RedirectTarget | None = None
        self.noloop = self.is_marked = self.is_broken = self.has_gap = False
        self.buckets: dict[bytes, None] = {}
        self.keys: set[_Address] = set()
        self.reading: dict[_Address, None] = {}
        self.writing: dict[_Address, None] = {}
        self.changes: dict[_Address, list[int]] = {}

    @property
    def takes_batches(self) -> bool:
        """Whether the next commands may use the fast path, where the tracker does not see them."""
        return self.mode == "optin" and not (self.is_marked or self.noloop)

    def matches(self, key: bytes) -> bool:
        at = bisect_right(self.prefixes, key)
        return at > 0 and key.startswith(self.prefixes[at - 1])

    def begin(self, bucket: bytes, jobs: Sequence[Job]) -> None:
        """Note the keys of some commands, before these run."""
        for job in jobs:
            for inner in job.inner or (job,):
                if inner.command is not None:
                    self._note(bucket, inner)
            name = "" if job.command is None else job.command.name
            self.is_marked &= job.reply is QUEUED or name == "multi" or name.startswith("client|")
        self.table.begin(self)

    def _note(self, bucket: bytes, job: Job) -> None:
        command = job.command
        if len(self.reading) + len(self.writing) + len(job.keys) > _BUSY_MAX:
            self.has_gap = True
            return
        if command.name == "client|caching":
            self.is_marked |= self.mode == CACHING.get(option_word(job.arguments[2]))
        elif (command.reads or command.is_script) and self.is_marked == (self.mode == "optin"):
            keys = filter(self.matches, job.keys) if self.prefixes else job.keys
            self.reading |= {(bucket, key): None for key in keys}
        if self.noloop and job.writes:
            self.writing |= {(bucket, key): None for key in (*job.keys, *job.written)}

    def end(self, jobs: Sequence[Job]) -> None:
        """Finish tracking some commands, after their replies are sent."""
        for job in jobs:
            commands = [inner.command for inner in job.inner or () if inner.command is not None]
            if any(command.name in _SESSION_COMMANDS for command in commands) and any(
                command.uses_data for command in commands
            ):
                self.has_gap = True
        self.table.end(self)


class TrackingTable:
    """The trackers of one server, and their keys.

    Attributes:
        trackers: By the id of their connection.
        keys_max: The oldest keys are invalidated beyond this number, or beyond the table's memory.
    """

    def __init__(
        self,
        batches: BatchCoordinator,
        limit_hits: LimitHits,
        notices: ChangeNotices,
        peers: Peers,
        store: Store,
        connections: Mapping[int, RespConnection],
    ) -> None:
        self.trackers: dict[int, Tracker] = {}
        self.keys_max = KEYS_MAX
        self.redirects = Redirects(connections, peers, self._on_gone, self._on_lost)
        self._batches = batches
        self._limit_hits = limit_hits
        self._notices = notices
        self._peers = peers
        self._store = store
        self._connections = connections
        self._readers: OrderedDict[_Address, dict[Tracker, None]] = OrderedDict()
        self._bytes = 0
        self._busy: dict[_Address, dict[Tracker, None]] = {}
        self._users: dict[bytes, dict[Tracker, None]] = {}
        self._broadcast: dict[bytes, dict[Tracker, None]] = {}
        # For each write that is not broadcast yet (bucket, key, fingerprint), the number of notices received.
        self._counts: Counter[tuple[bytes, bytes, int]] = Counter()
        self._overdue: list[tuple[bytes, bytes, int]] = []
        # By the fingerprint of a record, the client with NOLOOP that has written it.
        self._authors: OrderedDict[int, int] = OrderedDict()
        notices.on_notice.subscribe(self._on_notice)

    def __len__(self) -> int:
        return len(self._readers)

    # Connections.

    async def start(
        self, session: Session, mode: str, prefixes: list[bytes], to: RedirectTarget | None, *, noloop: bool
    ) -> None:
        """Switch tracking on, or change its options."""
        if session.id not in self._connections:
            return
        tracker = session.tracker = self.trackers.setdefault(session.id, Tracker(self, session))
        tracker.mode, tracker.redirect, tracker.noloop = mode, to, noloop
        tracker.is_broken = tracker.is_marked = False
        session.origin = CallOrigin(session.id) if noloop else None
        self._use(tracker, session.bucket)
        await until(self._notices.are_follows_answered, FOLLOW_MS + self._peers.limits.extra_ms())
        tracker.prefixes = prefixes

    def stop(self, session: Session) -> None:
        """Switch tracking off."""
        if (tracker := self.trackers.pop(session.id, None)) is not None:
            session.tracker = session.origin = None
            self._end_commands(tracker)
            self._drop_keys(tracker)
            self._leave(tracker, list(tracker.buckets))

    def _use(self, tracker: Tracker, bucket: bytes) -> None:
        if bucket in tracker.buckets or not tracker.session.user.may(Permission.READ, bucket):
            return
        if len(tracker.buckets) == _BUCKETS_MAX:
            self._leave(tracker, list(tracker.buckets))
            self._invalidate_all(tracker)
        tracker.buckets[bucket] = self._users.setdefault(bucket, {})[tracker] = None
        if tracker.mode == "bcast":
            self._broadcast.setdefault(bucket, {})[tracker] = None
        if len(self._users[bucket]) == 1:
            self._notices.follow(self._users)

    def _leave(self, tracker: Tracker, buckets: Iterable[bytes]) -> None:
        count = len(self._users)
        for bucket in buckets:
            tracker.buckets.pop(bucket, None)
            _remove(self._users, bucket, tracker)
            _remove(self._broadcast, bucket, tracker)
        if len(self._users) < count:
            self._notices.follow(self._users)

    # Commands.

    def begin(self, tracker: Tracker) -> None:
        """Collect the changes of the keys that a connection's commands use."""
        self._use(tracker, tracker.session.bucket)
        for address in tracker.reading | tracker.writing:
            self._busy.setdefault(address, {})[tracker] = None

    def end(self, tracker: Tracker) -> None:
        """Remember the keys that a connection has read, and invalidate those that have changed meanwhile."""
        reading, changes, has_gap = tracker.reading, tracker.changes, tracker.has_gap
        self._end_commands(tracker)
        self._use(tracker, tracker.session.bucket)
        if has_gap:
            self._invalidate_all(tracker)
            return
        if not all(self._batches.view.up):
            # A fallback stores writes as hints, and sends no notice. So a key without a live primary is
            # invalidated at once.
            changes |= {address: _UNKNOWN for address in reading if not self._replicas_of(*address)}
        for address in () if tracker.prefixes else reading:
            if address not in tracker.keys:
                tracker.keys.add(address)
                self._readers.setdefault(address, {})[tracker] = None
                self._bytes += _ENTRY_BYTES + len(address[1])
        for address, fingerprints in changes.items():
            if (address in tracker.keys or tracker.matches(address[1])) and self._is_foreign_write(
                tracker, fingerprints
            ):
                self._invalidate(tracker, address[0], [address[1]])
        self.shrink()

    def _end_commands(self, tracker: Tracker) -> None:
        for address in tracker.reading | tracker.writing:
            _remove(self._busy, address, tracker)
        tracker.reading, tracker.writing, tracker.changes, tracker.has_gap = {}, {}, {}, False

    def shrink(self) -> None:
        """Invalidate the oldest keys while the table is too large."""
        share = _MEMORY_SHARE * self._store.memory.bytes_max
        while self._bytes > TABLE_BYTES_MAX or 0 < share < self._bytes or 0 < self.keys_max < len(self):
            self._limit_hits.note("tracked_keys")
            (bucket, key), trackers = next(iter(self._readers.items()))
            self._invalidate(next(iter(trackers)), bucket, [key])

    def _replicas_of(self, name: bytes, key: bytes) -> int:
        """The number of a key's primaries that are up."""
        view, bucket = self._batches.view, self._store.buckets.get(name)
        targets = view.targets(bucket.properties.n, name)
        if all(view.up):
            return targets.n
        primaries = targets.primaries[view.partition_of(digest_of_key(bucket, key))]
        return sum(view.up[number] for number in primaries.tolist())

    # Changes.

    def _on_notice(self, notice: ChangeNotice) -> None:
        bucket = notice.bucket
        if notice.is_gap:
            for tracker in list(self._users.get(bucket, ())):
                tracker.has_gap |= bool(tracker.reading)
                if tracker.keys or tracker.prefixes:
                    self._invalidate_all(tracker)
        elif not notice.author:
            for key, fingerprints in notice.keys.items():
                if (address := (bucket, key)) in self._busy or address in self._readers:
                    self._on_change(address, fingerprints)
            if bucket in self._broadcast:
                self._count_notices(bucket, notice.keys)
        elif notice.author in self.trackers:
            self._authors.update(
                {
                    fingerprint: notice.author
                    for fingerprints in notice.keys.values()
                    for fingerprint in fingerprints
                }
            )
            while len(self._authors) > _FINGERPRINTS_MAX:
                self._authors.popitem(last=False)

    def _on_change(self, address: _Address, fingerprints: list[int]) -> None:
        for tracker in self._busy.get(address, ()):
            _note_change(tracker, address, fingerprints)
        for tracker in list(self._readers.get(address, ())):
            if address not in tracker.writing and self._is_foreign_write(tracker, fingerprints):
                self._invalidate(tracker, address[0], [address[1]])

    def _is_foreign_write(self, tracker: Tracker, fingerprints: list[int]) -> bool:
        return not tracker.noloop or any(
            self._authors.get(fingerprint) != tracker.session.id for fingerprint in fingerprints
        )

    def _count_notices(self, bucket: bytes, keys: Mapping[bytes, list[int]]) -> None:
        """Broadcast a write once all of its replicas have it. The client's next read then sees the write."""
        due = []
        for key, fingerprints in keys.items():
            if any(tracker.matches(key) for tracker in self._broadcast[bucket]):
                replicas = self._replicas_of(bucket, key)
                for write in [(bucket, key, fingerprint) for fingerprint in fingerprints]:
                    self._counts[write] += 1
                    if self._counts[write] >= replicas:
                        due.append(write)
        self._send_broadcasts(due)
        if not self._overdue:
            self._on_overdue()

    def _on_overdue(self) -> None:
        """Broadcast the writes whose notice from some replica is late. That notice is broadcast again."""
        self._send_broadcasts(self._overdue)
        self._overdue = list(self._counts)
        if self._overdue:
            asyncio.get_running_loop().call_later(_REPLICAS_S, self._on_overdue)

    def _send_broadcasts(self, writes: Iterable[tuple[bytes, bytes, int]]) -> None:
        changed_keys: dict[tuple[Tracker, bytes], dict[bytes, None]] = {}
        for bucket, key, fingerprint in [write for write in writes if self._counts.pop(write, 0)]:
            for tracker in self._broadcast.get(bucket, ()):
                if (bucket, key) in tracker.writing:
                    _note_change(tracker, (bucket, key), [fingerprint])
                elif tracker.matches(key) and self._is_foreign_write(tracker, [fingerprint]):
                    changed_keys.setdefault((tracker, bucket), {})[key] = None
        for (tracker, bucket), keys in changed_keys.items():
            self._invalidate(tracker, bucket, list(keys))

    # Invalidations.

    def _invalidate(self, tracker: Tracker, bucket: bytes, keys: list[bytes]) -> None:
        if not tracker.session.user.may(Permission.READ, bucket):
            self._leave(tracker, [bucket])
            self._invalidate_all(tracker)
            return
        self._drop_keys(tracker, [(bucket, key) for key in keys])
        self._send(tracker, bucket, keys)

    def _invalidate_all(self, tracker: Tracker) -> None:
        self._drop_keys(tracker)
        self._send(tracker, b"", None)

    def _send(self, tracker: Tracker, bucket: bytes, keys: list[bytes] | None) -> None:
        self.redirects.send(tracker.redirect or RedirectTarget(None, tracker.session.id), bucket, keys)

    def _drop_keys(self, tracker: Tracker, only: Iterable[_Address] | None = None) -> None:
        for address in list(tracker.keys) if only is None else tracker.keys.intersection(only):
            tracker.keys.remove(address)
            _remove(self._readers, address, tracker)
            self._bytes -= _ENTRY_BYTES + len(address[1])

    def _on_gone(self, target: RedirectTarget) -> None:
        for number, tracker in list(self.trackers.items()):
            if tracker.redirect == target and not tracker.is_broken:
                tracker.is_broken = True
                if tracker.session.protocol == 3 and not self._connections[number].closing:
                    self._connections[number].push(push((b"tracking-redir-broken", target.client), 3))

    def _on_lost(self, node: NodeId) -> None:
        for number, tracker in list(self.trackers.items()):
            if tracker.redirect is not None and tracker.redirect.node == node:
                self._connections[number].close_after_replies()


def _note_change(tracker: Tracker, address: _Address, fingerprints: list[int]) -> None:
    recorded = tracker.changes.setdefault(address, [])
    if tracker.noloop:
        recorded += fingerprints
        if len(recorded) > _FINGERPRINTS_MAX:
            recorded[:] = _UNKNOWN


def _remove[Key](table: dict[Key, dict[Tracker, None]], key: Key, tracker: Tracker) -> None:
    if (trackers := table.get(key)) is not None:
        trackers.pop(tracker, None)
        if not trackers:
            del table[key]
