"""The follower's side of a term. ``term.py`` is the leader's side, and ``voting.py`` the protocol.

``bucket.py`` creates a ``Following`` when a leader sends ``Join``. The follower stores the entries of each
``Round`` in order, and acknowledges the round with ``Confirm``. Meanwhile it copies the partitions that
differ from the leader's (``state_transfer.py``). Its acknowledgements count only once that transfer is
complete.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from sadik.errors import ProtocolError
from sadik.features.consistent.hard_state import HardState
from sadik.features.consistent.messages import Compare, Confirm, Differences, End, Join, Message, Round
from sadik.features.consistent.sessions import ReplicaSession
from sadik.features.consistent.state_transfer import CopyReceiver
from sadik.features.consistent.voting import INTACT, is_unchanged


class Following:
    """This node's role as the follower of one leader in some partitions.

    The hard state must already have promised the leader's ballot.

    Args:
        on_end: Called once, when this replica stops following.
    """

    def __init__(
        self, hard_state: HardState, session: ReplicaSession, join: Join, on_end: Callable[[Following], None]
    ) -> None:
        self.leader = session.node
        self.ballot = join.position.ballot
        self.partitions = [origin.partition for origin in join.origins]
        self._hard_state = hard_state
        self._session = session.listen(self._on_message)
        self._on_end = on_end
        self._round = join.round
        # A cursor is a mutable position that partitions share, so that one write advances them all. A
        # partition gets the new one only when it has the leader's records. Until then it keeps its old one,
        # or it would claim writes that it lacks in an election.
        cursor = self._cursor = hard_state.new_cursor(join.position, first_partition=self.partitions[0])
        # Many partitions share an old cursor, so build each position only once.
        positions = {
            shared: shared.position
            for shared in {hard_state.cursors[partition] for partition in self.partitions}
        }
        same: list[int] = []
        differing: list[int] = []
        # A partition needs no state transfer if its copy is intact, and the leader has not changed it since.
        # This replica may be at a position of the leader's predecessor (``base``), or of this term if it has
        # followed before. Suppose that the leader took over at timestamp 100, and the partition last changed
        # at 40. A copy at 70 under the predecessor's ballot is the same. One at 30 lacks that change, and one
        # at 110 may have writes that the leader never received.
        for partition, base, changed in join.origins:
            own = positions[hard_state.cursors[partition]]
            is_same = is_unchanged(own, base, changed) or is_unchanged(own, join.position, changed)
            if is_same and hard_state.conditions[partition] == INTACT:
                same.append(partition)
            else:
                differing.append(partition)
        hard_state.mark_intact(same, cursor)
        self._receiver = CopyReceiver(hard_state, differing, lambda partition: cursor)

    def confirm_and_copy(self) -> None:
        """Acknowledge to the leader, and request the next page of differing records, if any."""
        self.confirm()
        self._compare()

    def leave(self, reason: str, *, is_outbid: bool = False) -> None:
        """Stop following, and tell the leader why. ``is_outbid`` means a promise to a higher ballot."""
        self._session.end(reason, is_outbid=is_outbid)
        self._on_end(self)

    def confirm(self) -> None:
        """Acknowledge everything stored so far to the leader, once it is durable. Raises ``StorageError``."""
        # Persist the promise and the positions first, because the leader counts on them after a crash.
        self._hard_state.save()
        is_full = self._hard_state.store.memory.is_full
        message = Confirm(self._round, self._hard_state.incarnation, not self._receiver.uncopied, is_full)
        self._hard_state.when_durable(partial(self._send, message))

    def _send(self, message: Message) -> None:
        # A failed send is ignored, because the leader drops a follower that stays silent.
        self._session.send(message)

    def _compare(self) -> None:
        """Request the next page of the state transfer, unless all partitions are copied."""
        name, uncopied = self._hard_state.bucket.name, list(self._receiver.uncopied)
        # Only a candidate needs its source to stay at the same ``positions``. A follower gets the leader's
        # changes during the transfer in its rounds.
        if uncopied and not self._session.send(
            Compare(name, self._receiver.next_request(), positions=[], uncopied=uncopied)
        ):
            # Otherwise this replica would acknowledge all rounds, but never finish its transfer.
            self.leave("the send queue to the leader is full")

    def _on_message(self, message: Message) -> None:
        if isinstance(message, Round):
            self._on_round(message)
        elif isinstance(message, Differences):
            self._receiver.store_reply(message.ranges)
            self.confirm_and_copy()
        elif isinstance(message, End):
            self._on_end(self)

    def _on_round(self, message: Round) -> None:
        """Store a round's entries in order, advance the position, and acknowledge the round."""
        # After a missed round, the copy would claim a position whose records it lacks. The error ends the
        # session, and the next ``Join`` starts a state transfer.
        if message.number != self._round + 1:
            raise ProtocolError(
                f"replication round {message.number} arrived out of order, after round {self._round}"
            )
        hard_state = self._hard_state
        packets: list[bytes] = []
        for entry in message.entries:
            packet, removed = entry.packet, entry.removed
            # A partition that is not copied yet must keep exactly the records of its old position. So its
            # changes are buffered with the transfer, or dropped if a later page will bring them.
            if self._receiver.uncopied:
                packet, removed = self._receiver.filter_entry(packet, removed)
            if packet:
                packets.append(packet)
            # Consecutive entries are stored in one write, which takes only its last entry's removals and
            # voters. So an entry with either ends the write. Removals could not be combined anyway: if this
            # entry removes a key and the next one sets it again, one write would lose their order.
            if removed or entry.voters is not None or entry is message.entries[-1]:
                hard_state.append(
                    self._cursor, entry.stamp, hard_state.batch_of(*packets), removed, entry.voters
                )
                packets = []
        self._round = message.number
        self.confirm()
