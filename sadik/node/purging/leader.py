"""The tombstone purging protocol, and its leader.

**Purpose.** A tombstone may be purged only when no copy of the value that it deletes can reappear. Cassandra
assumes this after ``gc_grace_seconds``; Sadik checks it. A *proof* is one run of this protocol. It
establishes that every replica has every write below some timestamp, and that no older copy exists in any
message or hint. Proofs run continuously. The connected member with the lowest name leads them. A proof needs
all connected members, so it needs no election.

**Messages** (``messages.py``). The leader sends each member (``participant.py``) a PROOF call that names a
step, and repeats it until the member reports the step done. SUSPEND is sent only once, because a member
finishes it before it replies.

**States.** A series of proofs opens with three steps::

    SUSPEND   purging has stopped, and the leader knows each member's *epoch*, a token of its current state
    DRAIN     no earlier request or hint can still bring a key to a node that is not its replica
    GIVE_BACK such nodes have handed those keys off. Anti-entropy would not reach their old values

Each proof then has these steps, with these guarantees::

    DRAIN     every write made before the timestamp has reached one of its replicas
    COMPARE   anti-entropy has brought it to all of them
    DRAIN     no message and no hint has a value that such a write has replaced
    RECORD    the proof is on disk: no power failure undoes this, and an old disk copy is recognisable
    FORGET    the tombstones below the timestamp are purged

While members are absent, the proof is *partial* (``partial.py``), and has three more steps before RECORD::

    CENSUS    each member has listed its records. Absent members may have them too, so their tombstones stay
    DISCARD   no hint for an absent member has a value that is deleted by a tombstone which may be purged
    DRAIN     no message has such a value either

Suppose that C is absent, and a key is created after the census and then deleted. C never had the key, so its
tombstone may go. But a hint for C may still have the value, and would bring it back when C returns.

During DISCARD, a member with hints sends CHECK to the keys' primaries, to learn which hints are obsolete.

Each DRAIN above is sent twice (``_drain``). REPORT does no work. It follows each such pair and each COMPARE,
to read the members' clocks and counters at a moment when all of them have finished that step.

**Invariants.**

* A step begins only when all members have finished the previous one. In particular, no member purges before
  all have stored the proof.
* The timestamp is taken from the slowest member's clock before the first DRAIN, minus a margin, so no later
  write falls below it.
* Any event that could undo a step, such as a restart, a link change, rebalancing, a restore or data loss,
  changes a member's epoch. The leader then starts again from SUSPEND.

The models in ``tests/node/purging`` show why the steps are needed.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

from sadik.comms.endpoint import all_replies
from sadik.errors import SadikError, Unavailable
from sadik.ids import NodeId, timestamp_at
from sadik.members import levels
from sadik.members.membership import Membership
from sadik.members.proof_record import NO_PROOF, Proof
from sadik.node.background import BackgroundWorker
from sadik.node.purging.messages import ProofReply, ProofRequest, ProofStep
from sadik.node.purging.participant import ProofParticipant

log = logging.getLogger("sadik.forgetting")

PAUSE_S: Final = 30.0
_POLLS_PER_PAUSE: Final = 15
_PAUSES_PER_LOG_LINE: Final = 60
"""A stalled proof is logged once in this many pauses, which is every half hour."""

Replies = dict[NodeId, ProofReply]


class ProofLeader(BackgroundWorker):
    """Leads the proofs while this node has the lowest name of the connected members.

    Args:
        margin_ms: How far the timestamp of a new write may lie behind the slowest clock, because of clock
            skew and backdating.

    Attributes:
        pause_s: The wait before each attempt, and between RECORD and FORGET. The nodes' copies in a backup
            are therefore consistent with each other if all were made within this time.
        waits: The last reason why the current proof was delayed, or empty.
    """

    def __init__(self, members: Membership, participant: ProofParticipant, margin_ms: int) -> None:
        super().__init__("proofs")
        self.pause_s = PAUSE_S
        self.waits = ""
        self._members = members
        self._participant = participant
        self._margin_ms = margin_ms
        # Each member's reply to SUSPEND, whose epoch must last for the whole series of proofs.
        self._initial_replies: Replies = {}
        self._waited_s = 0.0

    async def _run(self) -> None:
        await asyncio.sleep(self.pause_s)
        while True:
            reason = ""
            try:
                nodes = sorted(self._participant.group())
                if nodes[:1] == [self._members.me]:
                    await self._prove(nodes)
            except SadikError as error:
                reason = str(error)
            await self._wait(self.pause_s, reason)

    async def _prove(self, nodes: list[NodeId]) -> None:
        """Run proofs among ``nodes`` until a member fails or changes its epoch, which raises."""
        is_partial = {*nodes} != self._participant.all_members()
        cluster = self._participant.cluster_digest()
        if is_partial:
            # This raises if some of the nodes run a release without partial proofs.
            self._members.check_level(levels.ABSENCES, "tombstone purges during an outage", among=nodes)
        self._initial_replies = await self._ask(dict.fromkeys(nodes, ProofRequest(ProofStep.SUSPEND)))
        # If two members had different links, one could exchange old values with a node outside the proof.
        if len({cluster, *(reply.cluster for reply in self._initial_replies.values())}) > 1:
            raise Unavailable("nodes disagree on the layout, membership or connectivity")
        # `before` has the members' clocks from before the DRAIN that opens the next proof, and `drained` has
        # their states after it. The proof's timestamp must come from `before`, because that DRAIN does not
        # wait for later writes.
        before = await self._drain()
        await self._step(ProofStep.GIVE_BACK)
        drained = await self._drain()
        while True:
            timestamp = timestamp_at(
                max(0, min(reply.wall_ms for reply in before.values()) - self._margin_ms)
            )
            before = await self._compare(drained)
            # This is the second DRAIN of this proof, and the first one of the next.
            drained = await self._drain()
            # The number must exceed every member's last one, because proofs are ordered by it, and a
            # directory counts as an old copy if it lacks a *used* proof, by which some member has purged.
            proof = Proof(1 + max(reply.recorded for reply in drained.values()), timestamp)
            # By these times, each on its own clock, the members had every tombstone that the proof covers.
            # They must remove what these tombstones hide, such as elements, before the tombstones go.
            times = {node: drained[node].wall_ms for node in nodes}
            if is_partial:
                await self._step(ProofStep.CENSUS, times)
                await self._step(ProofStep.DISCARD, proof=proof)
                await self._drain()
            await self._step(ProofStep.RECORD, times, proof)
            await asyncio.sleep(self.pause_s)
            await self._step(ProofStep.FORGET, proof=proof)
            self.waits, self._waited_s = "", 0.0

    async def _drain(self) -> Replies:
        """Wait until all earlier requests, messages and hints have arrived. Returns the members' states."""
        # Drain twice, because a message of the first pass may cause a hint or another message at a member
        # that has already finished.
        await self._step(ProofStep.DRAIN)
        await self._step(ProofStep.DRAIN)
        return await self._step(ProofStep.REPORT)

    async def _compare(self, replies: Replies) -> Replies:
        """Wait for as many anti-entropy rounds at every member as a write needs to reach all replicas."""
        for _ in range(max(reply.hops for reply in replies.values())):
            # A round that has already begun may have passed a key before its write arrived, so each member
            # must complete a later one.
            await self._step(ProofStep.COMPARE, {node: reply.rounds for node, reply in replies.items()})
            replies = await self._step(ProofStep.REPORT)
        # The caller needs current clocks, even if there are no hops.
        return await self._step(ProofStep.REPORT)

    async def _step(
        self, step: ProofStep, after: Mapping[NodeId, int] | None = None, proof: Proof = NO_PROOF
    ) -> Replies:
        """Poll all members until each has finished a step, and return their replies.

        Args:
            after: A number for each member, whose meaning depends on the step. In COMPARE it is the last
                anti-entropy round that the member has begun, and it must complete a later one. In CENSUS and
                RECORD it is a Unix time in ms on the member's clock, and it must remove all data that was
                deleted or expired by then. The other steps ignore it.
            proof: The proof that DISCARD, RECORD or FORGET is about.
        Raises:
            Unavailable: A member's epoch has changed, or it does not answer.
        """
        # Only FORGET carries the ids of the participants' data directories, and only a partial proof uses
        # them. Normally a directory that lacks a used proof is refused as an old copy. But if A and B purge
        # while C is absent, C must be able to return without the proof, and an old snapshot of B must not. So
        # the members store and gossip which directories took part (`members/proof_record.py`).
        directories = []
        if step == ProofStep.FORGET:
            directories = [reply.directory for reply in self._initial_replies.values()]
        requests = {
            node: ProofRequest(step, first.epoch, after[node] if after else 0, proof, directories)
            for node, first in self._initial_replies.items()
        }
        replies: Replies = {}
        while True:
            replies |= await self._ask(requests)
            for node in requests:
                if replies[node].epoch != self._initial_replies[node].epoch:
                    raise Unavailable(
                        f"the state of node {node} changed during the purge (restart, reconnect, rebalancing "
                        "or restore)"
                    )
            requests = {node: request for node, request in requests.items() if replies[node].waits}
            if not requests:
                return replies
            node = min(requests)
            await self._wait(self.pause_s / _POLLS_PER_PAUSE, f"node {node} {replies[node].waits}")

    async def _ask(self, requests: Mapping[NodeId, ProofRequest]) -> Replies:
        return all_replies(await self._participant.endpoint.ask_each(requests))

    async def _wait(self, seconds: float, reason: str) -> None:
        self.waits = reason
        self._waited_s += seconds
        if reason and self._waited_s >= _PAUSES_PER_LOG_LINE * self.pause_s:
            self._waited_s = 0.0
            log.info("tombstones cannot be purged yet: %s", reason)
        await asyncio.sleep(seconds)
