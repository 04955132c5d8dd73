"""Keyspace notifications: their setting, their channels, and the events that no command causes.

The node that commits a command publishes ("announces") its events (``commands/monitoring/events.py``). Expiry
and eviction have no command: each replica removes the key on its own. For these, the store's change feed
calls ``KeyEvents._before_removal`` before it replaces or removes a record. That method decides whether the
write expires or evicts a key or a hash field, and ``removals.py`` then ensures that only one replica
announces it:

- To announce, a node *claims* the event's id, and *reports* the id to all nodes.
- To ``check`` is to announce once a read quorum has confirmed that no replica has a newer write.
- To ``wait_for`` a removal is to check it later, unless another node reports it first.

| removal | the key's coordinator | other replicas |
|---|---|---|
| expiry, on a single node or a leader | announces | see no expiry |
| expiry | checks | wait |
| expiry that a new write replaces | announces, with one exception (``_on_expiry``) | drop it |
| eviction | announces | wait |

A coordinator with broken links may *defer* to a better connected replica: it then waits too, instead of
checking an expiry or announcing an eviction. With ``w=local`` and no home, a key has a coordinator *per
site*. Several may then announce one event, and the subscriber's node drops the duplicates.

An event's class is one letter of Redis's ``notify-keyspace-events`` setting.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from sadik.env.listeners import Listeners
from sadik.features.cluster_settings import ClusterSettings
from sadik.features.collections.collection_cache import range_of
from sadik.features.events.removals import EventId, Removal, RemovalAnnouncer, event_id
from sadik.ids import timestamp_at
from sadik.kernels import typed, versions
from sadik.members.view import View
from sadik.node.buckets.bucket import SPARE_PREFIX
from sadik.node.buckets.registry import Bucket
from sadik.node.data.items import digest_of_key, has_value, key_bytes, key_of
from sadik.node.data.store import Store
from sadik.storage.engine import Entry

SETTING: Final = "notify-keyspace-events"
_LETTERS: Final = "Ag$lshzxeKEtmdn"
_ALL: Final = "g$lshzxetd"
_EVENTS: Final = {
    "g": "copy_to del expire move_from move_to persist rename_from rename_to restore",
    "$": "append incrby incrbyfloat pfadd set setbit setrange",
    "l": "linsert lpop lpush lrem lset ltrim rpop rpush sortstore",
    "s": "sadd sdiffstore sinterstore spop srem sunionstore",
    "h": "hdel hexpire hexpired hincrby hincrbyfloat hpersist hset",
    "z": """georadiusstore geosearchstore zadd zdiffstore zincr zinterstore zpopmax zpopmin zrangestore zrem
        zremrangebylex zremrangebyrank zremrangebyscore zunionstore""",
    "t": """xadd xdel xgroup-create xgroup-createconsumer xgroup-delconsumer xgroup-destroy xgroup-setid
        xsetid xtrim""",
    "x": "expired",
    "e": "evicted",
    "m": "keymiss",
    "n": "new",
}
"""The names of the events of each class."""
_CLASS_OF: Final = {event: letter for letter, events in _EVENTS.items() for event in events.split()}
_COMMAND_CLASSES: Final = "g$lshztmn"
_FAST_WRITE_CLASSES: Final = "g$shzn"
"""The classes of the events of the writes in ``csrc/redis/resp_fast_path.pxd``. Extend it for a new one."""
_REMOVAL_CLASSES: Final = "xehg"
"""The classes of ``expired``, ``evicted``, ``hexpired``, and the ``del`` after a hash's last field expires.

Watching for removals adds a read to each write.
"""
_BEFORE_EXPIRY_MS: Final = 0
"""The time at which ``typed.look`` shows a record as if nothing had expired."""
_PAGE_FIELDS: Final = 8
_PAGE_BYTES: Final = 1 << 20


def normal_form(letters: str) -> str:
    """The setting as CONFIG GET shows it. Raises ValueError for an unknown letter."""
    if set(letters) - set(_LETTERS):
        raise ValueError(f"Invalid event class character. Use '{_LETTERS}'.")
    given = letters.replace("A", _ALL)
    return "".join(letter for letter in _ALL + "nKEm" if letter in given).replace(_ALL, "A")


class _ExpiredField(NamedTuple):
    """A field of a hash that the current write removes because it has expired.

    Attributes:
        entry: The field's record before the write.
        head_digest, cleared_at: The digest and the clear timestamp of the hash's own record.
        expired_head: That record's version set if the hash has expired too, otherwise None.
        announce_key_expiry: Set if the hash expired no later than the field, whose events it replaces.
    """

    bucket: Bucket
    key: bytes
    entry: Entry
    expires_at_ms: int
    head_digest: bytes
    cleared_at: int
    expired_head: bytes | None
    announce_key_expiry: Callable[[], None] | None

    @property
    def order(self) -> tuple[int, bytes]:
        return self.expires_at_ms, self.entry.digest


class KeyEvents:
    """Publishes the keyspace notifications of one node.

    Attributes:
        classes: The letters of the event classes that are enabled.
        has_command_events: Some enabled events come from commands.
        has_fast_write_events: Some enabled events come from fast-path writes. Kernels create no events, so
            handlers must run these writes.
        publish: Called with a channel, a message, the bucket and key of the event, and the event's id if it
            is an expiry or eviction.
        announcer: Tracks which node has announced an expired or evicted key.
    """

    def __init__(
        self, settings: ClusterSettings, store: Store, view: Callable[[], View], announcer: RemovalAnnouncer
    ) -> None:
        self.publish: Listeners[[bytes, bytes, bytes, bytes, EventId | None]] = Listeners()
        self._settings, self._store, self._view = settings, store, view
        self.announcer = announcer
        self._started_ms = store.clock.wall_ms()
        # By the digest of a hash, the greatest ``_ExpiredField.order`` in the current write. A failed write
        # leaves its entry behind. That field is then still stored, and its later removal clears the entry and
        # announces the earlier fields too. Fields that expire afterwards have a greater order.
        self._last_fields: dict[bytes, tuple[int, bytes]] = {}
        settings.on_change.subscribe(self._on_settings)
        self._on_settings()

    def _on_settings(self) -> None:
        """Derive the enabled classes from the setting. Without K or E, no event is published."""
        letters = frozenset(self._settings.get(SETTING).replace("A", _ALL))
        self.classes = letters if letters & {"K", "E"} else frozenset()
        self.has_command_events = not self.classes.isdisjoint(_COMMAND_CLASSES)
        self.has_fast_write_events = not self.classes.isdisjoint(_FAST_WRITE_CLASSES)
        self.announcer.is_on = not self.classes.isdisjoint(_REMOVAL_CLASSES)
        self._store.changes.listen_to_ends(self._before_removal if self.announcer.is_on else None)

    def announce(self, bucket: bytes, key: bytes, event: str, removal: EventId | None = None) -> None:
        """Publish an event, if its class is switched on."""
        # A spare bucket is a temporary copy that older versions make in a conversion. Clients never use it.
        if _CLASS_OF.get(event) not in self.classes or bucket.startswith(SPARE_PREFIX):
            return
        if "K" in self.classes:
            self.publish(b"__keyspace@%b__:%b" % (bucket, key), event.encode(), bucket, key, removal)
        if "E" in self.classes:
            self.publish(b"__keyevent@%b__:%b" % (bucket, event.encode()), key, bucket, key, removal)

    def _before_removal(self, entry: Entry, replacement: bytes) -> Callable[[], None] | None:
        """Inspect a record that a write is about to replace or remove (``change_feed.EndListener``).

        Args:
            replacement: The version set that the key will have; empty if the record is removed.
        Returns:
            A callback to run after the write if it expires or evicts the record, otherwise None.
        """
        stored, is_evicting = entry.value or b"", self._store.changes.is_evicting
        now_ms = self._store.changes.as_of_ms or self._store.clock.wall_ms()
        # ``next_expiry`` is the earliest expiry of any value in the record, or -1 for none.
        if not (is_evicting or 0 <= versions.next_expiry(stored, -1) <= now_ms):
            return None
        bucket, key = self._store.buckets.of_record(entry.name), key_of(entry.name)
        # A record in another space was flushed, or belongs to a conversion's copy, so no client sees it. In a
        # strongly consistent bucket only the leader expires keys, and followers merely store its deletes.
        if not bucket.owns_space(entry.space) or (
            bucket.is_strong and not self.announcer.coordinates(bucket, key)
        ):
            return None
        is_element = key_bytes(entry.name) < len(entry.name)
        if is_element:
            return self._before_field_removal(bucket, key, entry, replacement, now_ms)
        if not has_value(typed.look(stored, bucket.flushed_at, now_ms)):
            return self._before_key_expiry(bucket, key, entry.digest, stored, replacement)
        # The key has not expired, so only an eviction that leaves it without a value causes an event.
        if is_evicting and not has_value(typed.look(replacement, bucket.flushed_at, now_ms)):
            return partial(self._on_eviction, bucket, key, stored, replacement)
        return None

    def _before_key_expiry(
        self, bucket: Bucket, key: bytes, digest: bytes, stored: bytes, replacement: bytes
    ) -> Callable[[], None] | None:
        """``_before_removal`` for a key that has no value now, perhaps because it has expired."""
        before = typed.look(stored, bucket.flushed_at, _BEFORE_EXPIRY_MS)
        expiry_ms = before.expires_at_ms
        if not (has_value(before) and self._is_new_expiry(bucket, stored, replacement, expiry_ms)):
            return None
        may_be_empty = before.kind == typed.HASH and typed.may_expire_fields(stored)
        if may_be_empty and not self._stores_fields(bucket, digest, before.cleared_at):
            # The removal of the hash's last field has already caused a ``del`` or ``expired`` event.
            return None
        removal = Removal(
            bucket,
            key,
            field=None,
            id=event_id(bucket.name, key, "expired", expiry_ms),
            time_ms=expiry_ms,
            timestamp=versions.timestamp_max(stored),
            announce=partial(self._announce_once, bucket.name, key, "expired", expiry_ms),
        )
        return partial(self._on_expiry, removal, replacement)

    def _before_field_removal(
        self, bucket: Bucket, key: bytes, entry: Entry, replacement: bytes, now_ms: int
    ) -> Callable[[], None] | None:
        """``_before_removal`` for an element, which causes an event only if it is an expired hash field."""
        stored = entry.value or b""
        # The key's own record tells whether the hash still exists, and which fields a delete has hidden.
        head_digest = digest_of_key(bucket, key)
        head_set = self._store.sets([head_digest])[0] or b""
        # The collector removes fields before keys, so an expired hash may lose its last field here.
        unexpired = typed.look(head_set, bucket.flushed_at, _BEFORE_EXPIRY_MS)
        has_key_expired = 0 <= unexpired.expires_at_ms <= now_ms
        head = unexpired if has_key_expired else typed.look(head_set, bucket.flushed_at, now_ms)
        before = typed.look(stored, head.cleared_at, _BEFORE_EXPIRY_MS, element=True)
        now = typed.look(stored, head.cleared_at, now_ms, element=True)
        has_expired = head.kind == typed.HASH and has_value(before) and not has_value(now)
        if not (has_expired and self._is_new_expiry(bucket, stored, replacement, before.expires_at_ms)):
            return None
        announce_key_expiry = None
        if has_key_expired and head.expires_at_ms <= before.expires_at_ms:
            # The field has ended with its key, so it has no ``hexpired``.
            announce_key_expiry = self._before_key_expiry(bucket, key, head_digest, head_set, replacement=b"")
            if announce_key_expiry is None:
                return None
        field = _ExpiredField(
            bucket,
            key,
            entry,
            before.expires_at_ms,
            head_digest,
            head.cleared_at,
            expired_head=head_set if has_key_expired else None,
            announce_key_expiry=announce_key_expiry,
        )
        self._last_fields[head_digest] = max(field.order, self._last_fields.get(head_digest, field.order))
        return partial(self._after_field_removal, field, replacement)

    def _after_field_removal(self, field: _ExpiredField, replacement: bytes) -> None:
        # One write may expire several fields. Only the last one is announced, so that ``del`` comes once.
        if self._last_fields.get(field.head_digest) != field.order:
            return
        del self._last_fields[field.head_digest]
        if field.expired_head and self._store.sets([field.head_digest]) != [field.expired_head]:
            # This write has also replaced the expired key, which causes the key's own event.
            return
        bucket, name = field.bucket, field.entry.name
        # Check for remaining fields now, because later writes may expire them before this one is announced.
        was_last = not self._stores_fields(bucket, field.head_digest, field.cleared_at)
        if field.announce_key_expiry is not None:
            # While fields remain, the removal of the last one or of the key's own record announces it.
            if was_last:
                field.announce_key_expiry()
            return
        removal = Removal(
            bucket,
            field.key,
            # The byte after the key's name is the element's kind.
            field=name[key_bytes(name) + 1 :],
            id=event_id(bucket.name, field.key, "hexpired", field.expires_at_ms),
            time_ms=field.expires_at_ms,
            timestamp=versions.timestamp_max(field.entry.value or b""),
            announce=partial(self._announce_field, field, was_last=was_last),
        )
        self._on_expiry(removal, replacement)

    def _announce_field(self, field: _ExpiredField, *, was_last: bool) -> None:
        """Announce ``hexpired``, and also ``del`` if the hash has been left empty and still is."""
        self._announce_once(field.bucket.name, field.key, "hexpired", field.expires_at_ms)
        if was_last and not self._stores_fields(field.bucket, field.head_digest, field.cleared_at):
            self._announce_once(field.bucket.name, field.key, "del", field.expires_at_ms)

    def _on_eviction(self, bucket: Bucket, key: bytes, stored: bytes, replacement: bytes) -> None:
        """Announce an eviction if this node coordinates the key. Otherwise wait for a report."""
        announcer, timestamp = self.announcer, versions.timestamp_max(stored)
        announce = partial(self._announce_once, bucket.name, key, "evicted", timestamp)
        if announcer.coordinates(bucket, key) and not announcer.defers_to_other_replica(bucket, key):
            announce()
            return
        removal = Removal(
            bucket,
            key,
            field=None,
            id=event_id(bucket.name, key, "evicted", timestamp),
            time_ms=self._store.clock.wall_ms(),
            # The quorum read must not take the eviction's own tombstone for a newer write.
            timestamp=max(timestamp, versions.timestamp_max(replacement)),
            announce=announce,
        )
        announcer.wait_for(removal)

    def _on_expiry(self, removal: Removal, replacement: bytes) -> None:
        """Announce an expiry at once, after a quorum read, or after waiting for a report.

        The event of a record that a new write has replaced cannot wait, because the event of that write must
        follow it. So the coordinator announces it without a quorum read, and other replicas drop it. A leader
        and a single node need no read either, because they cannot have missed a TTL extension.
        """
        announcer, bucket = self.announcer, removal.bucket
        if bucket.is_strong or self._view().alone:
            removal.announce()
            return
        is_coordinator = announcer.coordinates(bucket, removal.key)
        is_replaced = versions.timestamp_max(replacement) > removal.timestamp
        if is_replaced:
            # With a coordinator per site, a write from another site may be the last of several TTL extensions
            # that this node has missed. The key may never have expired, so this node drops the event. If it
            # did expire, the coordinator in the writer's site announces that.
            if is_coordinator and self._knows_earlier_writes(bucket, replacement):
                removal.announce()
        elif is_coordinator:
            announcer.check(removal)
        else:
            announcer.wait_for(removal)

    def _knows_earlier_writes(self, bucket: Bucket, stored: bytes) -> bool:
        """Return True if a key has one coordinator for all sites, or its newest write is from this site."""
        announcer = self.announcer
        return not announcer.is_per_site(bucket) or self._is_written_by(stored, *announcer.actors_of_site())

    def _is_written_by(self, stored: bytes, *others: int) -> bool:
        """Return True if a version set's newest write is by this node or by one of the actors ``others``."""
        timestamps = dict(versions.context(stored))
        writer = max(timestamps, key=timestamps.__getitem__)
        # Each actor has a second id, ``ephemeral``, under which it writes the values that expire.
        return any(writer in (actor, versions.ephemeral(actor)) for actor in (self._store.actor, *others))

    def _stores_fields(self, bucket: Bucket, head_digest: bytes, cleared_at: int) -> bool:
        """Return True if a hash has a field that is live, or whose expiry is still to be announced."""
        engine = self._store.engine
        after, last = range_of(head_digest)
        while after < last:
            # `bucket.space` has the keys' own records, so this scans elements. The last page ends at `last`.
            page = engine.scan_packed(
                after, last, _PAGE_FIELDS, _PAGE_BYTES, without=(bucket.space,), dead=False
            )
            for entry in engine.entries(bytes(page.digests)):
                if has_value(typed.look(entry.value or b"", cleared_at, _BEFORE_EXPIRY_MS, element=True)):
                    return True
            after = page.last
        return False

    def _is_new_expiry(self, bucket: Bucket, stored: bytes, replacement: bytes, expiry_ms: int) -> bool:
        """Return True if a record has really expired, and that was not announced before this node started."""
        if self._was_replaced_before_expiry(stored, replacement, expiry_ms):
            return False
        return expiry_ms >= self._announces_from_ms(bucket)

    def _was_replaced_before_expiry(self, stored: bytes, replacement: bytes, expiry_ms: int) -> bool:
        """Return True if another node replaced the record before its expiry, and the write arrives late."""
        expires_at = timestamp_at(max(expiry_ms, 0))
        is_dated_earlier = versions.timestamp_max(stored) < versions.timestamp_max(replacement) < expires_at
        # This node's own write is happening now, so an earlier timestamp only means that it was backdated.
        return is_dated_earlier and not self._is_written_by(replacement)

    def _announces_from_ms(self, bucket: Bucket) -> int:
        """Return the time of the earliest expiry that this node announces.

        Other replicas are assumed to have announced the expiries from before this node's start. That does
        not hold for a sole replica, or in a strongly consistent bucket, whose leader announces an expiry when
        it deletes the key for all replicas.
        """
        is_only_replica = self._view().alone or self._view().targets(bucket.properties.n, bucket.name).n == 1
        return 0 if bucket.is_strong or is_only_replica else self._started_ms

    def _announce_once(self, bucket: bytes, key: bytes, event: str, number: int) -> None:
        """Publish an event unless a node has done so. Repair may bring back a record that expired here.

        Args:
            number: The time in ms of an expiry, or the newest timestamp of an evicted record. It is part of
                the event's id, so all replicas must compute the same one.
        """
        removal_id = event_id(bucket, key, event, number)
        if self.announcer.claim(removal_id):
            self.announce(bucket, key, event, removal_id)
