"""Tells all members which partitions have *opened*, that is, have ever served requests.

A partition whose replicas have all lost their disks looks like a new one, and only the other members can tell
the difference. An election for a partition without a copy polls all members, and their replies list the
opened partitions. ``bucket.py`` calls ``broadcast`` when a partition opens, and repeats it as maintenance.
"""

from __future__ import annotations

from functools import partial

from sadik.features.consistent.election import BucketHost
from sadik.features.consistent.messages import Message, Poll, PollReply
from sadik.features.consistent.sessions import ReplicaSession
from sadik.ids import NodeId


class OpenedPartitions:
    """Tells all members which partitions of one bucket have served requests (``opened_bitmap``)."""

    def __init__(self, bucket: BucketHost) -> None:
        self._bucket = bucket
        # By member, the bitmap of opened partitions that it has acknowledged.
        self._known: dict[NodeId, bytes] = {}
        self._sessions: dict[NodeId, ReplicaSession] = {}

    def on_link(self, node: NodeId) -> None:
        """Drop a node's acknowledgement when its link changes, because it may come back with another disk.

        No reply from the old disk can restore it, because a broken link ends all its sessions.
        """
        self._known.pop(node, None)

    def broadcast(self) -> bool:
        """Send the bitmap to the live members that have not acknowledged it. False if there are none."""
        bucket, opened = self._bucket, self._bucket.hard_state.opened_bitmap
        members = sorted(bucket.members() - {bucket.me}) if any(opened) else []
        unaware = [node for node in members if self._known.get(node) != opened and bucket.is_up(node)]
        for node in unaware:
            # This abandons an unanswered poll. A member that always answers too late is only polled again.
            if node in self._sessions:
                self._sessions[node].stop_listening()
            session = self._sessions[node] = bucket.sessions.begin(
                node, partial(self._on_answer, node, opened)
            )
            # A poll must name a partition. Without a ballot it changes nothing but the receiver's bitmap.
            session.send(Poll(bucket.name, partitions=[0], opened=opened))
        return bool(unaware)

    def _on_answer(self, node: NodeId, opened: bytes, message: Message) -> None:
        self._sessions.pop(node).stop_listening()
        if isinstance(message, PollReply):
            self._known[node] = opened
