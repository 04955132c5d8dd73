"""A node that reconnects does not stop the others from announcing events that their subscribers lack."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from sadik.comms.messages import decoded
from sadik.features.events.removals import AnnouncedEvents, Removal, RemovalAnnouncer, event_id
from sadik.node.buckets.registry import BucketProperties

EVENT = event_id(b"0", b"k", "expired", 900)


class Replica:
    """The announcer of n1 in a cluster of three."""

    def __init__(self, *linked: str) -> None:
        routes = Mock(indirect=frozenset())
        routes.for_bucket = lambda bucket: routes
        batches = SimpleNamespace(node="n1", view=SimpleNamespace(nodes=("n1", "n2", "n3")), routes=routes)
        clock = SimpleNamespace(wall_ms=lambda: 1000, monotonic_ns=lambda: 0)
        self.peers, self.checks = Mock(), Mock()
        self.peers.limits.extra_ns.return_value = 0
        self.announcer = RemovalAnnouncer(batches, Mock(), self.peers, clock, self.checks)
        self.link(*linked)
        self.announcer.is_on = True

    def link(self, *nodes: str) -> None:
        on_link_up, _ = self.peers.watch.call_args.args
        for node in nodes:
            on_link_up(SimpleNamespace(node=node, actor=1))

    def reported_to(self, node: str) -> list:
        payloads = [call.args[3][0] for call in self.peers.send.call_args_list if call.args[0] == node]
        return [event for payload in payloads for event in decoded(payload, AnnouncedEvents).events]


@pytest.mark.parametrize("is_same_turn", [False, True])
@pytest.mark.parametrize(("linked", "expected"), [((), []), (("n2",), [EVENT])])
def test_a_new_link_gets_only_the_events_announced_with_a_majority(linked, expected, is_same_turn):
    async def scenario():
        replica = Replica(*linked)
        assert replica.announcer.claim(EVENT)
        if not is_same_turn:
            await asyncio.sleep(0)
        replica.link("n3")
        await asyncio.sleep(0)
        assert replica.reported_to("n3") == expected
        assert replica.reported_to("n2") == expected

    asyncio.run(scenario())


def test_a_read_that_ends_during_a_reconnection_is_repeated_after_it():
    async def scenario():
        replica, announce = Replica(), Mock()
        bucket = SimpleNamespace(name=b"0", properties=BucketProperties())
        replica.announcer.check(Removal(bucket, b"k", None, EVENT, 900, 1, announce))
        replica.link("n2")
        replica.checks.add.call_args.args[2].announce()
        assert (replica.checks.add.call_count, announce.call_count) == (1, 0)
        replica.announcer.on_tick(60_000_000_000)
        replica.checks.add.call_args.args[2].announce()
        assert (replica.checks.add.call_count, announce.call_count) == (2, 1)

    asyncio.run(scenario())
