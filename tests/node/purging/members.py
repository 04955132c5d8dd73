"""A proof participant on a real store, with fakes for the rest of its node and for its peer."""

from __future__ import annotations

from types import SimpleNamespace

import numpy as np

from sadik.comms.messages import encode
from sadik.members.proof_record import ProofRecord
from sadik.node.data.purges import Purges
from sadik.node.purging.messages import ProofReply, ProofRequest, ProofStep
from sadik.node.purging.participant import ProofParticipant
from tests.clocks import HandClock
from tests.network import run
from tests.node.cluster import FaultyMemory
from tests.node.store import store_of


class Member:
    """Node n1, which replicates everything together with n2. ``events`` has its drains, saves and syncs."""

    node = me = "n1"

    def __init__(self, engine=None):
        self.clock, self.events = HandClock(), []
        self.store = store_of(self.clock, engine=engine or FaultyMemory())
        self.store.horizon = 0
        self.proofs = ProofRecord({}, lambda name, value: self.events.append("save"), is_founder=True)
        self.is_cleaned_up = self.has_cleared = True
        self.peer_lost_ms, self.drain_error = 0, None
        self.node_info, self.state = (
            SimpleNamespace(actor=1, directory=0),
            SimpleNamespace(layout=SimpleNamespace(mark=1)),
        )
        self.view = SimpleNamespace(
            nodes=["n1", "n2"],
            down=set(),
            partition_of=lambda digest: 0,
            owners=lambda *_: ["n1", "n2"],
            targets=lambda n: SimpleNamespace(primaries=np.array([[0, 1]])),
        )
        self.hints = SimpleNamespace(waiting=[])
        self.exchange = SimpleNamespace(
            merges_busy_keys=False, rounds_begun=5, last_round_for_proof=4, hops=1
        )
        self.participant = ProofParticipant(
            members=self,
            peers=self,
            store=self.store,
            hints=self.hints,
            anti_entropy=self.exchange,
            rebalancing=SimpleNamespace(ensure_cleaned_up=lambda: self.is_cleaned_up),
            barrier=self,
            has_cleared=lambda time_ms: self.has_cleared,
            sync=self.sync,
            purges=Purges(self.store, self.proofs),
            make_partial=lambda: None,
        )

    def ask(self, step, **fields):
        """The reply to a step, by default in the current epoch."""
        if "epoch" not in fields:
            fields["epoch"] = self.ask(ProofStep.REPORT, epoch=b"").epoch
        return run(self.participant.endpoint.call("n1", ProofRequest(step, **fields)))

    def subscribe(self, on_view):
        self.on_view = on_view

    def watch(self, on_up, on_down):
        self.on_up = on_up

    def absent(self):
        return set()

    def present(self):
        return {"n1", "n2"}

    def linked(self):
        return ["n2"]

    def serve(self, kind, handler):
        self.handler = handler

    async def call(self, node, kind, payload, **options):
        return encode(ProofReply("", b"", b"", 0, 0, 1, 0, self.peer_lost_ms))

    async def drain(self, others, timeout_ms, without):
        if self.drain_error:
            raise self.drain_error
        self.events.append(("drain", *others))

    async def sync(self):
        self.events.append("sync")
