"""Keyspace notifications: their setting, their channels, and the events that no command causes.

The node that commits a command announces its events (``commands/events.py``). Each replica ends an expired or
evicted key by itself, and one of them announces that (``endings.py``).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sadik.env.listeners import Listeners
from sadik.features.cluster_settings import ClusterSettings
from sadik.features.collections.collection_cache import range_of
from sadik.features.events.endings import Ending, Endings, EventId, event_id
from sadik.ids import stamp_at
from sadik.kernels import typed, versions
from sadik.members.view import View
from sadik.node.buckets.facts import SPARE_PREFIX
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
        classes: The letters of the events that are switched on.
        of_commands: Some of these events come from commands.
        of_fast_writes: Some come from fast-path writes. Kernels make no events, so handlers must run these.
        publish: Takes a channel, a message, the bucket and key of the event, and the id of an ending.
        endings: Knows which node has announced an expired or evicted key.
    """

    def __init__(
        self, settings: ClusterSettings, store: Store, view: Callable[[], View], endings: Endings
    ) -> None:
        self.publish: Listeners[[bytes, bytes, bytes, bytes, EventId | None]] = Listeners()
        self._settings, self._store, self._view = settings, store, view
        self.endings = endings
        self._started_ms = store.clock.wall_ms()
        # By the digest of a hash, the expiry and digest of the last field that the present write ends.
        self._last_fields: dict[bytes, tuple[int, bytes]] = {}
        settings.on_change.subscribe(self._on_settings)
        self._on_settings()

    def _on_settings(self) -> None:
        letters = frozenset(self._settings.get(SETTING).replace("A", _ALL))
        self.classes = letters if letters & {"K", "E"} else frozenset()
        self.of_commands = not self.classes.isdisjoint("g$lshztmn")
        self.of_fast_writes = not self.classes.isdisjoint("g$shzn")
        self.endings.is_on = not self.classes.isdisjoint("xeh")
        self._store.changes.listen_to_ends(self._before_end if self.endings.is_on else None)

    def announce(self, bucket: bytes, key: bytes, event: str, ending: EventId | None = None) -> None:
        """Publish an event, if its class is switched on."""
        if _CLASS_OF.get(event) not in self.classes or bucket.startswith(SPARE_PREFIX):
            return
        if "K" in self.classes:
            self.publish(b"__keyspace@%b__:%b" % (bucket, key), event.encode(), bucket, key, ending)
        if "E" in self.classes:
            self.publish(b"__keyevent@%b__:%b" % (bucket, event.encode()), key, bucket, key, ending)

    def _before_end(self, entry: Entry, following: bytes) -> Callable[[], None] | None:
        """The announcement for a record that a write replaces or removes (``feed.EndListener``)."""
        stored, is_evicting = entry.value or b"", self._store.changes.is_evicting
        now_ms = self._store.clock.wall_ms()
        if not (is_evicting or 0 <= versions.next_expiry(stored, -1) <= now_ms):
            return None
        bucket, own = self._store.buckets.of(entry.name), key_bytes(entry.name)
        key = entry.name[len(bucket.prefix) + 2 : own]
        if not bucket.has(entry.space) or (bucket.is_exact and not self.endings.coordinates(bucket, key)):
            return None
        if own < len(entry.name):
            return self._before_end_of_field(bucket, key, entry, following)
        if has_value(typed.look(stored, bucket.floor, now_ms)):
            is_gone = is_evicting and not has_value(typed.look(following, bucket.floor, now_ms))
            return partial(self._on_eviction, bucket, key, stored, following) if is_gone else None
        before = typed.look(stored, bucket.floor, 0)
        if not has_value(before) or not self._is_news(bucket, stored, following, before.expires_at_ms):
            return None
        may_have_ended = before.kind == typed.HASH and typed.may_lapse(stored)
        if may_have_ended and not self._stores_fields(bucket, entry.digest, before.bottom):
            # The expiry of its last field has given ``del``.
            return None
        announce = partial(self._announce_once, bucket.name, key, "expired", before.expires_at_ms)
        event = event_id(bucket.name, key, "expired", before.expires_at_ms)
        ending = Ending(bucket, key, None, event, before.expires_at_ms, versions.stamp_max(stored), announce)
        return partial(self._on_expiry, ending, following)

    def _before_end_of_field(
        self, bucket: Bucket, key: bytes, entry: Entry, following: bytes
    ) -> Callable[[], None] | None:
        place, stored, now_ms = (
            digest_in_bucket(bucket, key),
            entry.value or b"",
            self._store.clock.wall_ms(),
        )
        owner = typed.look(self._store.sets([place])[0] or b"", bucket.floor, now_ms)
        before, now = (typed.look(stored, owner.bottom, at_ms, True) for at_ms in (0, now_ms))
        if owner.kind != typed.HASH or has_value(now) or not has_value(before):
            return None

        def announce(is_empty: bool) -> None:
            self._announce_once(bucket.name, key, "hexpired", before.expires_at_ms)
            if is_empty and not self._stores_fields(bucket, place, owner.bottom):
                self._announce_once(bucket.name, key, "del", before.expires_at_ms)

        def after_write() -> None:
            # One write may end several fields. Only the last one is announced, so that ``del`` comes once.
            if self._last_fields.get(place) == own:
                del self._last_fields[place]
                field = entry.name[key_bytes(entry.name) + 1 :]
                # Later writes may end the other fields before this one is announced.
                then = partial(announce, not self._stores_fields(bucket, place, owner.bottom))
                event, stamp = event_id(bucket.name, key, "hexpired", own[0]), versions.stamp_max(stored)
                self._on_expiry(Ending(bucket, key, field, event, own[0], stamp, then), following)

        if not self._is_news(bucket, stored, following, before.expires_at_ms):
            return None
        own = before.expires_at_ms, entry.digest
        self._last_fields[place] = max(own, self._last_fields.get(place, own))
        return after_write

    def _on_eviction(self, bucket: Bucket, key: bytes, stored: bytes, following: bytes) -> None:
        stamp, now_ms = versions.stamp_max(stored), self._store.clock.wall_ms()
        announce = partial(self._announce_once, bucket.name, key, "evicted", stamp)
        if self.endings.coordinates(bucket, key) and not self.endings.yields(bucket, key):
            announce()
        else:
            event, newest = event_id(bucket.name, key, "evicted", stamp), versions.stamp_max(following)
            self.endings.wait_for(Ending(bucket, key, None, event, now_ms, max(stamp, newest), announce))

    def _on_expiry(self, ending: Ending, following: bytes) -> None:
        """Announce an expiry. A replaced record cannot wait, because the event of the new write follows."""
        is_replaced = versions.stamp_max(following) > ending.stamp
        if ending.bucket.is_exact or self._view().alone:
            ending.announce()
        elif not self.endings.coordinates(ending.bucket, ending.key):
            if not is_replaced:
                self.endings.wait_for(ending)
        elif not is_replaced:
            self.endings.check(ending)
        elif not self.endings.is_per_site(ending.bucket) or self._is_own(
            following, *self.endings.actors_of_site()
        ):
            # Another site's write may be the last of several renewals that this node has missed.
            ending.announce()

    def _is_own(self, stored: bytes, *others: int) -> bool:
        """Return True if this node or one of some other actors has made the newest write of a version set."""
        writer = max(versions.context(stored), key=lambda one: one[1])[0]
        return any(writer in (actor, versions.ephemeral(actor)) for actor in (self._store.actor, *others))

    def _stores_fields(self, bucket: Bucket, place: bytes, bottom: int) -> bool:
        """Whether a hash has a field that is live, or whose expiry is still to be announced."""
        (after, last), engine = range_of(place), self._store.engine
        while after < last:
            page = engine.scan_packed(after, last, _PAGE_FIELDS, _PAGE_BYTES, (bucket.space,), dead=False)
            for one in engine.entries(bytes(page.digests)):
                if has_value(typed.look(one.value or b"", bottom, 0, True)):
                    return True
            after = page.last
        return False

    def _is_news(self, bucket: Bucket, stored: bytes, following: bytes, expiry_ms: int) -> bool:
        """Whether a record has really lasted until its expiry, and no other node has announced that."""
        is_earlier = versions.stamp_max(stored) < versions.stamp_max(following) < stamp_at(max(expiry_ms, 0))
        # An update of this node is backdated. Any other such write has come before the expiry.
        if is_earlier and not self._is_own(following):
            return False
        is_only_replica = self._view().alone or self._view().targets(bucket.properties.n, bucket.name).n == 1
        return expiry_ms >= (0 if bucket.is_exact or is_only_replica else self._started_ms)

    def _announce_once(self, bucket: bytes, key: bytes, event: str, number: int) -> None:
        """Publish an event unless a node has done so. Repair may bring a record back that has ended here."""
        if self.endings.claim(ending := event_id(bucket, key, event, number)):
            self.announce(bucket, key, event, ending)
