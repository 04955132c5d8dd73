"""Forwarded messages share batches, and none fails or waits long because of another."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from sadik.comms.messages import REPLY, Kind
from sadik.comms.transport import Frame
from sadik.kernels import batch as columns
from sadik.kernels import packets
from sadik.node.coordinator.forwards import ForwardService
from tests.node.coordinator.scripted_peers import LAYOUT, THREE_SITES, Scripted
from tests.node.store import SET, pending_batch_of

FIRST = bytes(4)


class Coordinator(Scripted):
    def __init__(self, layout=LAYOUT, n=5, w=1):
        super().__init__(layout, n=n, w=w)
        resume_guard = Mock(is_stale=lambda sender: sender == "stale")
        self.service = ForwardService(self.batches, self.peers, resume_guard, self.instruments)

    def write(self, layouts_ahead=0):
        return packets.encode_operations(
            pending_batch_of((SET, b"k")).batch, FIRST, 1000, self.batches.layout_mark + layouts_ahead
        )

    def receive(self, **payloads):
        self.peers.handlers[Kind.FORWARD](
            [(sender, Frame(Kind.FORWARD, 1, payload)) for sender, payload in payloads.items()]
        )

    def statuses(self):
        batch, found = pending_batch_of((SET, b"k")).batch, {}
        for sender, kind, _, payload in self.peers.sent:
            if kind == Kind.FORWARD | REPLY:
                packets.take_answers(batch, FIRST, payload)
                found[sender] = batch.status[0]
        return found


def test_stale_malformed_and_misrouted_messages_fail_alone():
    node = Coordinator()
    node.receive(stale=node.write(), first=node.write(), ahead=node.write(1))
    node.receive(malformed=b"garbage", second=node.write())
    assert node.statuses() == {
        "stale": columns.AGAIN,
        "ahead": columns.FAILED,
        "first": columns.OK,
        "second": columns.OK,
    }


@pytest.mark.parametrize("event", ["tick", "quorum"])
def test_messages_wait_for_the_earlier_batch_until_the_next_tick(event):
    node = Coordinator(w=2)
    for _ in range(3):
        node.receive(sender=node.write())
    assert node.instruments.forwarded_in.value == 1
    if event == "tick":
        node.service.on_tick()
    else:
        node.peers.answer(0)
    assert (node.instruments.forwarded_in.value, len(node.batches)) == (3, 2)


def test_no_message_waits_for_another_site():
    node = Coordinator(THREE_SITES, "z0=2,z1=2,z2=2", "each")
    for _ in range(3):
        node.receive(sender=node.write())
    assert len(node.batches) == 3
