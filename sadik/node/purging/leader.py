"""Proves again and again that every replica has every write below a stamp, and that no older copy exists.

The connected member with the least name leads. A proof needs all connected members, so it needs no election.
Each step begins when all of them have done the step before it:

    DRAIN     every write that was made before the stamp has reached one of its replicas
    COMPARE   it has reached all of them
    DRAIN     no message and no hint has a value that such a write has replaced
    RECORD    no power cut can undo this, and an older copy of a disk can be recognised
    FORGET    tombstones below the stamp go

While members are absent, the proof is partial, and has three more steps before RECORD:

    CENSUS    the records that absent members may hold are known, and keep their tombstones
    DISCARD   no hint for these members has a value that another tombstone replaces
    DRAIN     neither has a message

The models in ``tests/node/purging`` show why the steps are needed.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

from sadik.comms.endpoint import all_replies
from sadik.errors import SadikError, Unavailable
from sadik.ids import NodeId, stamp_at
from sadik.members import levels
from sadik.members.membership import Membership
from sadik.members.proof_record import NO_PROOF, Proof
from sadik.node.background import BackgroundWorker
from sadik.node.purging.messages import ProofReply, ProofRequest, ProofStep
from sadik.node.purging.participant import ProofParticipant

log = logging.getLogger("sadik.forgetting")

PAUSE_S: Final = 30.0
_POLLS_PER_PAUSE: Final = 15
_PAUSES_PER_LINE: Final = 60
"""A stalled proof is logged once in this many pauses, which is every half hour."""

Replies = dict[NodeId, ProofReply]


class ProofLeader(BackgroundWorker):
    """Leads the proofs while this node has the least name of the connected members.

    Args:
        margin_ms: How far the stamp of a new write may lie behind the slowest clock.

    Attributes:
        pause_s: The time before each attempt, and between RECORD and FORGET. So the copies of a backup fit
            together if all were made within this time.
        waits: The last reason why the present proof was held up, or empty.
    """

    def __init__(self, members: Membership, participant: ProofParticipant, margin_ms: int) -> None:
        super().__init__("proofs")
        self.pause_s = PAUSE_S
        self.waits = ""
        self._members = members
        self._participant = participant
        self._margin_ms = margin_ms
        self._first: Replies = {}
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
        """Make one proof after the other. Raises SadikError when something disturbs a member."""
        is_partial, cluster = {*nodes} != self._members.present(), self._participant.cluster()
        if is_partial:
            self._members.check_level(levels.ABSENCES, "proofs", among=nodes)
        self._first = await self._ask(dict.fromkeys(nodes, ProofRequest(ProofStep.SUSPEND)))
        if len({cluster, *(reply.cluster for reply in self._first.values())}) > 1:
            raise Unavailable("the members have different layouts, members or links")
        before = await self._drain()
        await self._step(ProofStep.GIVE_BACK)
        drained = await self._drain()
        while True:
            stamp = stamp_at(max(0, min(reply.wall_ms for reply in before.values()) - self._margin_ms))
            before = await self._compare(drained)
            # This is the second DRAIN of this proof, and the first one of the next.
            drained = await self._drain()
            proof = Proof(1 + max(reply.recorded for reply in drained.values()), stamp)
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
        # A message of the first pass may become a hint or another message at a member that is done already.
        await self._step(ProofStep.DRAIN)
        await self._step(ProofStep.DRAIN)
        return await self._step(ProofStep.REPORT)

    async def _compare(self, replies: Replies) -> Replies:
        for _ in range(max(reply.hops for reply in replies.values())):
            await self._step(ProofStep.COMPARE, {node: reply.rounds for node, reply in replies.items()})
            replies = await self._step(ProofStep.REPORT)
        return await self._step(ProofStep.REPORT)

    async def _step(
        self, step: ProofStep, after: Mapping[NodeId, int] | None = None, proof: Proof = NO_PROOF
    ) -> Replies:
        """Return once all members have done a step."""
        directories = [reply.directory for reply in self._first.values() if step == ProofStep.FORGET]
        requests = {
            node: ProofRequest(step, first.epoch, after[node] if after else 0, proof, directories)
            for node, first in self._first.items()
        }
        replies: Replies = {}
        while True:
            replies |= await self._ask(requests)
            for node in requests:
                if replies[node].epoch != self._first[node].epoch:
                    raise Unavailable(f"node {node} has seen a restart, a broken link, a move or a restore")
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
        if reason and self._waited_s >= _PAUSES_PER_LINE * self.pause_s:
            self._waited_s = 0.0
            log.info("tombstones are kept: %s", reason)
        await asyncio.sleep(seconds)
