"""Invalidations for client-side caches: sends a bucket's changes to nodes whose clients cache it.

Such a node *follows* the bucket: it subscribes to it at all other nodes with a FOLLOW request. Each replica
then sends the follower a *notice* (CHANGED) for each key of the bucket that it stores. So if a read saw a
replica before a write, that replica's notice of the write always comes later. Subscriptions are per bucket,
so no node keeps state for single keys on behalf of another node. ``api/resp/pubsub/tracking.py`` turns
notices into invalidations for clients.

A *gap* is a notice that any key of the bucket may have changed. A flush causes a gap. So does a connection
that comes up or breaks, and a notice that could not be sent.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Sequence
from types import NoneType
from typing import Final

from sadik.comms.endpoint import Endpoint
from sadik.comms.messages import Kind, Packed, Unsigned, decoded, encode
from sadik.comms.peers import Peers
from sadik.comms.standing import StandingRequest
from sadik.comms.transport import Frame
from sadik.env.listeners import Listeners
from sadik.errors import ProtocolError
from sadik.ids import NodeId
from sadik.kernels import versions
from sadik.node.data.items import BucketName, Item, key_of
from sadik.node.data.store import Store
from sadik.node.hooks import Feature

log = logging.getLogger("sadik.coordinator")

FOLLOW_MS: Final = 1000
"""The timeout of a FOLLOW request."""


class FollowRequest(Packed, array_like=True, frozen=True):
    """FOLLOW: all buckets that the sender follows from now on."""

    buckets: list[BucketName]


class ChangeNotice(Packed, array_like=True, frozen=True):
    """CHANGED: the changed keys of one bucket.

    Attributes:
        keys: For each key, the fingerprints of its new records. They tell one write from another.
        is_gap: Any key of the bucket may have changed.
        author: If not 0, the notice invalidates nothing. It names the client that has written these records,
            so that the follower can spare that client their invalidations (NOLOOP).
    """

    bucket: BucketName
    keys: dict[bytes, list[Unsigned]]
    is_gap: bool = False
    author: Unsigned = 0


class ChangeNotices(Feature):
    """Sends notices of changed keys to the nodes that follow a bucket, and receives those of others.

    Attributes:
        on_notice: Called with the notices for the buckets that this node follows, including its own.
    """

    def __init__(self, me: NodeId, store: Store, peers: Peers) -> None:
        self.on_notice: Listeners[[ChangeNotice]] = Listeners()
        self._me, self._store, self._peers = me, store, peers
        self._wanted: frozenset[bytes] = frozenset()
        # For each connected node, the buckets for which it has acknowledged this node's FOLLOW.
        self._confirmed: dict[NodeId, frozenset[bytes]] = {}
        self._followers: dict[bytes, list[NodeId]] = {}
        # For each followed bucket, its last ``_state_of``.
        self._states: dict[bytes, object] = {}
        # The followers that have missed a notice of a bucket, and get a gap on the next tick.
        self._gaps: set[tuple[NodeId, bytes]] = set()
        peers.on_batch(Kind.CHANGED, self._on_changed)
        peers.watch(lambda peer: self._on_link_up(peer.node), self._on_link_down)
        self._following = StandingRequest(
            peers,
            Endpoint(peers, Kind.FOLLOW, FollowRequest, NoneType, self._on_follow, timeout_ms=FOLLOW_MS),
            lambda node: FollowRequest(sorted(self._wanted)),
            self._on_answer,
            # A new link follows nothing.
            at_first=FollowRequest([]),
        )

    def stop(self) -> None:
        self._following.stop()

    # The follower's side.

    def follow(self, buckets: Collection[bytes]) -> None:
        """Follow these buckets from now on, and no others."""
        self._wanted = frozenset(buckets)
        self._set_follower(self._me, self._wanted)
        self._following.refresh()

    def are_follows_answered(self) -> bool:
        """Return True if each FOLLOW request has got its reply or has failed. A later reply causes a gap."""
        return not self._following.is_calling

    def _on_answer(self, node: NodeId, request: FollowRequest, outcome: Exception | None) -> None:
        """Record a replica's reply to FOLLOW. The new buckets had no notices so far, so they get a gap."""
        # ``StandingRequest`` reports only the calls whose link is still up.
        requested, before = frozenset(request.buckets), self._confirmed[node]
        # After a failure the replica may have either list, so only the buckets in both are certain. The gap
        # is needed even then: the clients may have cached keys whose changes the replica has not reported.
        self._confirmed[node] = requested if outcome is None else requested & before
        self._note_gaps(requested - before)

    def _note_gaps(self, buckets: Collection[bytes]) -> None:
        """Tell this node's clients that any key of some buckets may have changed."""
        for bucket in sorted(buckets):
            self.on_notice(ChangeNotice(bucket, {}, is_gap=True))

    def _on_changed(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        for node, frame in messages:
            try:
                self.on_notice(decoded(frame.payload, ChangeNotice))
            except ProtocolError as error:
                log.warning("node %s sent a malformed notice of changed keys: %s", node, error)
                self._note_gaps(self._wanted)

    def _on_link_up(self, node: NodeId) -> None:
        self._confirmed[node] = frozenset()

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        self._confirmed.pop(node, None)
        self._set_follower(node, ())
        self._note_gaps(self._wanted)

    # The replica's side.

    def on_tick(self, now_ns: int) -> None:
        """Send a gap to each follower to which a notice could not be sent."""
        gaps, self._gaps = self._gaps, set()
        for node, bucket in sorted(gaps):
            if node in self._followers.get(bucket, ()):
                self._send(node, ChangeNotice(bucket, {}, is_gap=True))

    def _on_follow(self, node: NodeId, request: FollowRequest) -> None:
        self._set_follower(node, set(request.buckets))

    def _set_follower(self, node: NodeId, buckets: Collection[bytes]) -> None:
        """Replace the buckets that a node follows, and listen to the changes of all followed buckets."""
        followers = {
            name: [follower for follower in nodes if follower != node]
            for name, nodes in self._followers.items()
        }
        for name in buckets:
            followers.setdefault(name, []).append(node)
        self._followers = {name: nodes for name, nodes in followers.items() if nodes}
        self._states = {name: self._state_of(name) for name in self._followers}
        self._store.changes.listen_to_buckets(dict.fromkeys(self._followers, self.report))

    def _state_of(self, name: bytes) -> object:
        """Return the bucket metadata whose change alters the results of reads without any write."""
        bucket = self._store.buckets.get(name)
        # A conversion or removal replaces the records without reporting each one. It shows in ``generation``
        # (new digests), ``is_strong``, or ``life`` (the times that the bucket stopped being strongly
        # consistent).
        return bucket.flushed_at, bucket.life, bucket.generation, bucket.is_strong, bucket.properties.resolver

    def on_bucket(self, name: bytes) -> None:
        """Send a gap if a change of a bucket's metadata, such as a flush, affects reads."""
        if name in self._states and self._states[name] != (state := self._state_of(name)):
            self._states[name] = state
            self._send_all(ChangeNotice(name, {}, is_gap=True))

    def report(self, bucket: bytes, items: Sequence[Item], author: int = 0) -> None:
        """Notify the followers of a bucket that some records were stored."""
        keys: dict[bytes, list[int]] = {}
        # An element is reported as a change of its key.
        for digest, name, stored in items:
            keys.setdefault(key_of(name), []).append(versions.fingerprint(digest, stored))
        self._send_all(ChangeNotice(bucket, keys, author=author))

    def _send_all(self, notice: ChangeNotice) -> None:
        for node in self._followers.get(notice.bucket, ()):
            self._send(node, notice)

    def _send(self, node: NodeId, notice: ChangeNotice) -> None:
        if node == self._me:
            self.on_notice(notice)
        elif not self._peers.send(node, Kind.CHANGED, self._peers.next_request(), (encode(notice),)):
            self._gaps.add((node, notice.bucket))
