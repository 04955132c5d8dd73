"""Keyspace notifications: their setting, their channels, and the events that no command causes.

The node that commits a command publishes ("announces") its events (``commands/monitoring/events.py``). Expiry
and eviction have no command: each replica removes the key on its own. For these, the store's change feed
calls ``KeyEvents._before_removal`` before it replaces or removes a record. That method decides whether the
write expires or evicts a key or a hash field, and ``removals.py`` then ensures that only one replica
announces it.

An event's class is one letter of Redis's ``notify-keyspace-events`` setting.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sadik.env.listeners import Listeners
from sadik.features.cluster_settings import ClusterSettings
from sadik.features.collections.collection_cache import range_of
from sadik.features.events.removals import EventId, Removal, RemovalAnnouncer, event_id
from sadik.ids import timestamp_at
from sadik.kernels import typed, versions
from sadik.members.view import View
from sadik.node.buckets.bucket import SPARE_PREFIX
from sadik.node.buckets.registry import Bucket
from sadik.node.data.items import digest_in_bucket, has_value, key_bytes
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
_PAGE_FIELDS: Final = 8
_PAGE_BYTES: Final = 1 << 20


def normal_form(letters: str) -> str:
    """The setting as CONFIG GET shows it. Raises ValueError for an unknown letter."""
    if set(letters) - set(_LETTERS):
        raise ValueError(f"Invalid event class character. Use '{_LETTERS}'.")
    given = letters.replace("A", _ALL)
    return "".join(letter for letter in _ALL + "nKEm" if letter in given).replace(_ALL, "A")


class KeyEvents:
    """Publishes the keyspace notifications of one node.

    Attributes:
        classes: The letters of the event classes that are enabled.
        of_commands: Some enabled events come from commands.
        of_fast_writes: Some enabled events come from fast-path writes. Kernels create no events, so handlers
            must run these writes.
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
        # By the digest of a hash, the expiry and digest of the last of its fields that the current write
        # removes as expired.
        self._last_fields: dict[bytes, tuple[int, bytes]] = {}
        settings.on_change.subscribe(self._on_settings)
        self._on_settings()

    def _on_settings(self) -> None:
        """Derive the enabled classes from the setting. Without K or E, no event is published."""
        letters = frozenset(self._settings.get(SETTING).replace("A", _ALL))
        self.classes = letters if letters & {"K", "E"} else frozenset()
        self.of_commands = not self.classes.isdisjoint("g$lshztmn")
        self.of_fast_writes = not self.classes.isdisjoint("g$shzn")
        self.announcer.is_on = not self.classes.isdisjoint("xeh")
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
        now_ms = self._store.clock.wall_ms()
        # ``next_expiry`` is the earliest expiry of any value in the record, or -1 for none.
        if not (is_evicting or 0 <= versions.next_expiry(stored, -1) <= now_ms):
            return None
        bucket, key_end = self._store.buckets.of_record(entry.name), key_bytes(entry.name)
        key = entry.name[len(bucket.prefix) + 2 : key_end]
        # A record in another space was flushed, or belongs to a conversion's copy, so no client sees it end.
        # In a strongly consistent bucket only the leader expires keys, and followers merely store its
        # deletes.
        if not bucket.owns_space(entry.space) or (
            bucket.is_strong and not self.announcer.coordinates(bucket, key)
        ):
            return None
        # An element's name continues after that of its key.
        if key_end < len(entry.name):
            return self._before_field_removal(bucket, key, entry, replacement)
        # If the key has not expired, only an eviction that leaves it without a value causes an event.
        if has_value(typed.look(stored, bucket.flushed_at, now_ms)):
            is_gone = is_evicting and not has_value(typed.look(replacement, bucket.flushed_at, now_ms))
            return partial(self._on_eviction, bucket, key, stored, replacement) if is_gone else None
        # The key has no value now. Looking at it as of time 0 shows whether an expiry is the reason.
        before = typed.look(stored, bucket.flushed_at, 0)
        if not has_value(before) or not self._is_unannounced_expiry(
            bucket, stored, replacement, before.expires_at_ms
        ):
            return None
        may_be_empty = before.kind == typed.HASH and typed.may_expire_fields(stored)
        if may_be_empty and not self._stores_fields(bucket, entry.digest, before.cleared_at):
            # The expiry of the hash's last field has already caused a ``del`` event.
            return None
        announce = partial(self._announce_once, bucket.name, key, "expired", before.expires_at_ms)
        event = event_id(bucket.name, key, "expired", before.expires_at_ms)
        removal = Removal(
            bucket, key, None, event, before.expires_at_ms, versions.timestamp_max(stored), announce
        )
        return partial(self._on_expiry, removal, replacement)

    def _before_field_removal(
        self, bucket: Bucket, key: bytes, entry: Entry, replacement: bytes
    ) -> Callable[[], None] | None:
        """``_before_removal`` for an element: announces ``hexpired``, and ``del`` for the last field."""
        head_digest, stored, now_ms = (
            digest_in_bucket(bucket, key),
            entry.value or b"",
            self._store.clock.wall_ms(),
        )
        head = typed.look(self._store.sets([head_digest])[0] or b"", bucket.flushed_at, now_ms)
        # The field has expired if it has a value as of time 0, but none now. The key's own record (``head``)
        # tells whether the hash still exists, and which fields an earlier delete has hidden.
        before, now = (typed.look(stored, head.cleared_at, at_ms, True) for at_ms in (0, now_ms))
        if head.kind != typed.HASH or has_value(now) or not has_value(before):
            return None

        def announce(is_empty: bool) -> None:
            self._announce_once(bucket.name, key, "hexpired", before.expires_at_ms)
            if is_empty and not self._stores_fields(bucket, head_digest, head.cleared_at):
                self._announce_once(bucket.name, key, "del", before.expires_at_ms)

        def after_write() -> None:
            # One write may expire several fields. Only the last one is announced, so that ``del`` comes once.
            if self._last_fields.get(head_digest) == this_field:
                del self._last_fields[head_digest]
                # The byte after the key's name is the element's kind.
                field = entry.name[key_bytes(entry.name) + 1 :]
                # Check for remaining fields now, because later writes may expire them before this one is
                # announced.
                on_confirmed = partial(
                    announce, not self._stores_fields(bucket, head_digest, head.cleared_at)
                )
                event, timestamp = (
                    event_id(bucket.name, key, "hexpired", this_field[0]),
                    versions.timestamp_max(stored),
                )
                self._on_expiry(
                    Removal(bucket, key, field, event, this_field[0], timestamp, on_confirmed), replacement
                )

        if not self._is_unannounced_expiry(bucket, stored, replacement, before.expires_at_ms):
            return None
        this_field = before.expires_at_ms, entry.digest
        self._last_fields[head_digest] = max(this_field, self._last_fields.get(head_digest, this_field))
        return after_write

    def _on_eviction(self, bucket: Bucket, key: bytes, stored: bytes, replacement: bytes) -> None:
        """Announce an eviction if this node coordinates the key. Otherwise wait for a report."""
        timestamp, now_ms = versions.timestamp_max(stored), self._store.clock.wall_ms()
        announce = partial(self._announce_once, bucket.name, key, "evicted", timestamp)
        if self.announcer.coordinates(bucket, key) and not self.announcer.defers_to_other_replica(
            bucket, key
        ):
            announce()
        else:
            # The quorum read must not take the eviction's own tombstone for a newer write, so the removal
            # gets the tombstone's timestamp.
            event, newest = (
                event_id(bucket.name, key, "evicted", timestamp),
                versions.timestamp_max(replacement),
            )
            self.announcer.wait_for(
                Removal(bucket, key, None, event, now_ms, max(timestamp, newest), announce)
            )

    def _on_expiry(self, removal: Removal, replacement: bytes) -> None:
        """Announce an expiry at once, after a quorum read, or after waiting for a report.

        The event of a record that a new write has replaced cannot wait, because the event of that write must
        follow it. So the coordinator announces it without a quorum read, and other replicas drop it. A leader
        and a single node need no read either, because they cannot have missed a TTL extension.
        """
        is_replaced = versions.timestamp_max(replacement) > removal.timestamp
        if removal.bucket.is_strong or self._view().alone:
            removal.announce()
        elif not self.announcer.coordinates(removal.bucket, removal.key):
            if not is_replaced:
                self.announcer.wait_for(removal)
        elif not is_replaced:
            self.announcer.check(removal)
        elif not self.announcer.is_per_site(removal.bucket) or self._is_written_by(
            replacement, *self.announcer.actors_of_site()
        ):
            # Do not announce if another site made the write: it may be the last of several TTL extensions
            # that this node has missed.
            removal.announce()

    def _is_written_by(self, stored: bytes, *others: int) -> bool:
        """Whether the newest write of a version set is by this node or by one of the actors ``others``."""
        writer = max(versions.context(stored), key=lambda entry: entry[1])[0]
        # An actor writes expiring values under a second, ephemeral id.
        return any(writer in (actor, versions.ephemeral(actor)) for actor in (self._store.actor, *others))

    def _stores_fields(self, bucket: Bucket, head_digest: bytes, cleared_at: int) -> bool:
        """Whether a hash has a field that is live, or whose expiry is still to be announced."""
        (after, last), engine = range_of(head_digest), self._store.engine
        while after < last:
            # The scan leaves out keys and dead records. The look at time 0 counts expired fields too.
            page = engine.scan_packed(after, last, _PAGE_FIELDS, _PAGE_BYTES, (bucket.space,), dead=False)
            for entry in engine.entries(bytes(page.digests)):
                if has_value(typed.look(entry.value or b"", cleared_at, 0, True)):
                    return True
            after = page.last
        return False

    def _is_unannounced_expiry(
        self, bucket: Bucket, stored: bytes, replacement: bytes, expiry_ms: int
    ) -> bool:
        """Whether a record really lasted until its expiry, and no other node has announced that before.

        Other replicas are assumed to have announced the expiries from before this node's start. That does
        not hold for a sole replica, or in a strongly consistent bucket, whose leader announces an expiry when
        it deletes the key for all replicas.
        """
        is_earlier = (
            versions.timestamp_max(stored)
            < versions.timestamp_max(replacement)
            < timestamp_at(max(expiry_ms, 0))
        )
        # The replacement has a timestamp before the expiry. If it is this node's own update, it was only
        # backdated. Any other write did replace the record before it expired.
        if is_earlier and not self._is_written_by(replacement):
            return False
        is_only_replica = self._view().alone or self._view().targets(bucket.properties.n, bucket.name).n == 1
        return expiry_ms >= (0 if bucket.is_strong or is_only_replica else self._started_ms)

    def _announce_once(self, bucket: bytes, key: bytes, event: str, number: int) -> None:
        """Publish an event unless a node has done so. Repair may bring back a record that expired here."""
        if self.announcer.claim(removal := event_id(bucket, key, event, number)):
            self.announce(bucket, key, event, removal)
