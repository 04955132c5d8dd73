"""A member confirms a step of a conversion only if its part of the copy is current and durable."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from sadik.errors import InvalidRequest, LimitReached, Unavailable
from sadik.features.conversions.messages import Action, Check, Fetch, Records, Step
from sadik.kernels import packets, versions
from sadik.node.buckets.bucket import ConversionPhase
from sadik.node.data import pages
from sadik.node.data.items import EXCHANGE
from sadik.node.ranges import LAST_DIGEST
from tests.features.conversions.replicas import PLAIN, STRONG, TIMESTAMP, converting, keys, steps
from tests.network import in_virtual_time
from tests.node.store import BUCKET


def page_of(replica, count):
    replica.write(keys(count))
    return pages.page_of(
        [(entry.digest, entry.name, entry.value) for entry in map(replica.entry, keys(count))]
    )


def records_of(replica, **options):
    return Records(packets.join_sets([page_of(replica, 1)], EXCHANGE), **options)


@pytest.mark.parametrize(("target", "preparation"), [(PLAIN, []), (STRONG, [("exact", TIMESTAMP, 77)])])
@in_virtual_time
async def test_the_copy_is_synced_when_staged_caught_up_and_prepared(target, preparation):
    async with converting(target=target) as (first, *_):
        for action, events, is_sealed in [
            (Action.STAGE, ["sync"], False),
            (Action.CATCH_UP, ["sync"], False),
            (Action.SEAL, [], True),
            (Action.FINISH, [], True),
            (Action.PREPARE, [*preparation, "sync prepared"], True),
        ]:
            first.events.clear()
            await first.ask(action)
            assert (first.events, first.bucket.is_sealed) == (events, is_sealed)


@pytest.mark.parametrize("action", [Action.CATCH_UP, Action.SEAL, Action.FINISH])
@in_virtual_time
async def test_changes_have_arrived_before_the_reply(action):
    async with converting() as replicas:
        await steps(replicas, "STAGE")
        replicas[0].write([b"k"])
        await replicas[0].ask(action)
        assert replicas[1].staged() == {b"k": [b"v"]}


@in_virtual_time
async def test_only_the_current_conversion_is_staged_and_only_once():
    async with converting() as (staged, cancelled, unaware, behind):
        await staged.ask(Action.STAGE)
        cancelled.hear(ConversionPhase.OVER)
        unaware.bucket.conversion = None
        for replica in (staged, cancelled, unaware, behind):
            with pytest.raises(Unavailable, match="cancelled the conversion"):
                await replica.ask(Action.STAGE, TIMESTAMP + (replica is behind))
            with pytest.raises(Unavailable, match="has restarted"):
                await replica.ask(Action.PREPARE, TIMESTAMP + 1)


@in_virtual_time
async def test_a_layout_change_a_flush_or_data_loss_fails_the_next_step():
    async with converting() as (first, *_):
        mark = first.view.layout.mark
        with pytest.raises(Unavailable, match="layout changed"):
            await first.ask(Step(Action.STAGE, mark + 1))
        await first.ask(Action.STAGE)
        with pytest.raises(Unavailable, match="layout changed"):
            await first.ask(Step(Action.PREPARE, mark + 1))
        first.store.buckets.truncate(BUCKET, 1)
        with pytest.raises(Unavailable, match="was flushed"):
            await first.ask(Action.PREPARE)
        first.store.engine.lost += 1
        with pytest.raises(Unavailable, match="has lost data"):
            await first.ask(Action.PREPARE)


@in_virtual_time
async def test_a_cancellation_or_a_shutdown_unregisters_the_change_listener():
    async with converting() as (first, second, *_):
        await steps([first, second], "STAGE")
        first.participant.on_cancel = lambda name, conversion_id: first.hear(ConversionPhase.OVER)
        await first.ask(Action.CANCEL)
        second.participant.stop()
        assert [replica.store.changes.has_listeners for replica in (first, second)] == [False, False]


@pytest.mark.parametrize("source", [PLAIN, STRONG])
@pytest.mark.parametrize("lack", ["is_current", "has_all_writes", None])
@in_virtual_time
async def test_the_sender_of_a_strongly_consistent_bucket_must_have_all_writes(source, lack):
    async with converting(source) as (first, *_):
        if lack:
            setattr(first, lack, False)
        with (
            pytest.raises(Unavailable, match="is missing writes")
            if lack and source is STRONG
            else nullcontext()
        ):
            await steps([first], "STAGE FINISH")


@in_virtual_time
async def test_replies_are_throttled_unless_they_carry_values_or_clients_wait():
    async with converting() as (first, second, *_):
        await first.ask(Action.STAGE)
        first.write([b"own"])
        for order, is_paced in [
            (Fetch([(b"", LAST_DIGEST)], b""), False),
            (Fetch([(b"", bytes(16))], b""), True),
            (records_of(second), False),
            (records_of(second, is_paced=True), True),
        ]:
            first.events.clear()
            await first.ask(order)
            assert first.events == ["worked", "rest before reply"] * is_paced


@in_virtual_time
async def test_a_check_names_the_first_differing_record_and_a_full_node_takes_only_removals():
    async with converting() as (first, second, *_):
        await first.ask(Action.STAGE)
        page = page_of(second, 3)
        check = Check(page.digests, bytes(pages.fingerprints_of(page)))
        await first.ask(Records(packets.join_sets([page], EXCHANGE)))
        assert (await first.ask(check)).differing is None
        first.store.memory.is_full = True
        with pytest.raises(LimitReached):
            await first.ask(records_of(second))
        await first.ask(Records(b"", page.digests[16:]))
        assert (await first.ask(check)).differing == 1


@pytest.mark.parametrize("source", [PLAIN, STRONG])
@pytest.mark.parametrize("target", [PLAIN, STRONG])
@in_virtual_time
async def test_a_record_from_the_future_cannot_become_eventually_consistent(source, target):
    async with converting(source, target) as (first, second, *_):
        await first.ask(Action.STAGE)
        second.store.clock.pass_ms(3_600_000)
        is_refused = (source, target) == (STRONG, PLAIN)
        with pytest.raises(InvalidRequest, match="in the future") if is_refused else nullcontext():
            await first.ask(records_of(second))


@in_virtual_time
async def test_a_staged_copy_raises_the_persisted_timestamp_ceiling():
    """A flush after a restart must get a higher timestamp than the copied records."""
    async with converting() as replicas:
        await steps(replicas, "STAGE")
        replicas[0].write([b"k"])
        await replicas[0].ask(Action.CATCH_UP)
        assert replicas[1].store.bound.ceiling > versions.timestamp_max(replicas[0].entry(b"k").value)
