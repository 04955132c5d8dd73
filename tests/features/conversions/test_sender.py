"""The new replicas receive every record of every old replica, including changes during the copy."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest
from msgspec.structs import replace

from sadik.errors import ProtocolError, Unavailable
from sadik.features.conversions import sender
from sadik.features.conversions.messages import Action, Check, ConvertReply, Fetch, Records
from sadik.kernels import replica as statuses
from sadik.kernels import versions
from sadik.node.buckets.bucket import ConversionPhase
from sadik.node.ranges import LAST_DIGEST
from tests.features.conversions.replicas import PLAIN, TOGETHER, converting, keys, steps
from tests.network import in_virtual_time, pass_ms

STRONG = replace(TOGETHER, consistent=True)


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(sender, "PAGE_KEYS", 2)


def item_of(entry):
    return entry.digest, entry.name, entry.value


def orders(replica, kind):
    return [order for order in replica.orders if isinstance(order, kind)]


@pytest.mark.parametrize("holder", range(4))
@pytest.mark.parametrize(("source", "target"), [(TOGETHER, PLAIN), (PLAIN, TOGETHER)])
@pytest.mark.parametrize(("before", "after"), [("STAGE COPY", "SEAL FINISH"), ("", "STAGE COPY SEAL FINISH")])
@in_virtual_time
async def test_many_pages_that_only_one_node_has_reach_three_replicas(holder, source, target, before, after):
    async with converting(source, target) as replicas:
        await steps(replicas, before)
        replicas[holder].write(keys(20))
        replies = await steps(replicas, after)
        assert Counter(key for replica in replicas for key in replica.staged()) == dict.fromkeys(keys(20), 3)
        assert max(reply.stamp for reply in replies) == max(
            versions.timestamp_max(replicas[holder].entry(key).value) for key in keys(20)
        )


@in_virtual_time
async def test_pages_are_throttled_and_verified_and_changes_are_pushed_unthrottled():
    async with converting() as replicas:
        first, second, *_ = replicas
        first.write(keys(5))
        replies = await steps(replicas, "STAGE COPY")
        assert [(reply.sent, reply.checked) for reply in replies] == [(5, 5), (0, 0), (0, 0), (0, 0)]
        assert {"sent bytes", "rest"} <= {*first.events}
        assert {order.is_paced for order in orders(first, Records)} == {True}
        first.orders.clear()
        for value in (b"a", b"b"):
            first.write([b"k0"], value)
            await pass_ms(30)
            assert second.staged()[b"k0"] == [value]
        assert {order.is_paced for order in first.orders} == {False}


@in_virtual_time
async def test_a_replica_returns_its_page_only_if_it_differs_from_the_senders():
    async with converting() as replicas:
        first, second, *_ = replicas
        first.write([b"k"])
        second.store.merge_items([item_of(first.entry(b"k"))])
        await steps(replicas, "STAGE COPY")
        fetch = orders(first, Fetch)[0]
        assert not (await second.ask(fetch)).packet
        second.write([b"k"], b"newer")
        assert (await second.ask(fetch)).packet


@in_virtual_time
async def test_only_the_removals_of_the_sender_reach_the_copy():
    async with converting() as replicas:
        first, second, *_ = replicas
        second.write(keys(2))
        await steps(replicas, "STAGE COPY CATCH_UP")
        first.store.remove([first.entry(b"k0")])
        second.store.remove([second.entry(b"k1")])
        await steps(replicas, "SEAL FINISH")
        assert [[*replica.staged()] for replica in replicas] == [[b"k1"]] * 3 + [[]]


@in_virtual_time
async def test_a_strongly_consistent_bucket_is_copied_from_its_sender_alone():
    async with converting(STRONG) as replicas:
        for names in ("STAGE COPY", "SEAL FINISH"):
            for number, replica in enumerate(replicas):
                replica.write([b"%d %b" % (number, names.encode())])
            await steps(replicas, names)
        assert sorted(replicas[1].staged()) == [b"0 SEAL FINISH", b"0 STAGE COPY"]


@pytest.mark.parametrize(("target", "siblings"), [(TOGETHER, 2), (STRONG, 1)])
@in_virtual_time
async def test_only_a_strongly_consistent_target_drops_siblings(target, siblings):
    async with converting(target=target) as replicas:
        first, second, *_ = replicas
        for key, names in ((b"in a page", "STAGE COPY"), (b"changed", "SEAL FINISH")):
            first.write([key], b"a")
            second.write([key], b"b")
            first.store.merge_items([item_of(second.entry(key))])
            await steps(replicas, names)
            assert len(second.staged()[key]) == siblings


@in_virtual_time
async def test_the_last_step_sends_changes_until_none_is_left_and_nothing_afterwards(monkeypatch):
    monkeypatch.setattr(sender, "_CALLS_MAX", 0)
    async with converting() as replicas:
        first, second, *_ = replicas
        await steps(replicas, "STAGE COPY")
        late = keys(12)
        first.answer = lambda order: first.write([late.pop()] if late else [])
        first.write([late.pop()])
        await first.ask(Action.CATCH_UP)
        assert late, "an earlier step must not chase the writers"
        await first.ask(Action.FINISH)
        first.write([b"too late"])
        await pass_ms(50)
        assert {*second.staged()} == {*keys(12)}
        assert not first.store.changes.has_listeners


@in_virtual_time
async def test_a_record_that_changes_between_the_passes_fails_no_check(monkeypatch):
    monkeypatch.setattr(sender, "_CALLS_MAX", 1)
    async with converting() as replicas:
        first = replicas[0]
        first.write(keys(5))
        first.answer = lambda order: first.write([b"k0"], b"new")
        await steps(replicas, "STAGE COPY")
        assert sum(len(check.fingerprints) // 8 for check in orders(first, Check)) == 2 * 4


@pytest.mark.parametrize("changes", [4, 5])
@in_virtual_time
async def test_pages_wait_for_a_long_backlog_of_changes(changes, monkeypatch):
    monkeypatch.setattr(sender, "_CALLS_MAX", 2)
    async with converting() as replicas:
        first, second, *_ = replicas
        first.write([b"old"])
        first.answer = lambda order: first.write(keys(changes) if isinstance(order, Fetch) else [])
        await steps(replicas, "STAGE COPY")
        assert (b"k0" in second.staged()) == (changes > 2 * sender.PAGE_KEYS)


@pytest.mark.parametrize("limit", ["_CALLS_MAX", "_BYTES_MAX"])
@pytest.mark.parametrize("are_changes", [False, True])
@in_virtual_time
async def test_a_slow_link_has_few_calls_in_flight_and_a_cancellation_ends_them(
    limit, are_changes, monkeypatch
):
    monkeypatch.setattr(sender, limit, 1)
    async with converting() as replicas:
        first = replicas[0]
        first.write(keys(20))
        await steps(replicas, "STAGE COPY" if are_changes else "STAGE")
        first.write(keys(20) if are_changes else [])
        first.latency_ms = 10_000
        assert (await first.ask(Action.COPY)).is_copied == are_changes
        await pass_ms(50)
        assert 0 < first.in_flight <= 4
        first.hear(ConversionPhase.OVER)
        await pass_ms(1)
        assert (first.in_flight, first.store.changes.has_listeners) == (0, False)


@in_virtual_time
async def test_a_step_in_progress_fails_when_the_node_stops():
    async with converting() as replicas:
        first = replicas[0]
        await steps(replicas, "STAGE")
        first.rest = lambda: pass_ms(10_000)
        asyncio.get_running_loop().call_later(0.1, first.participant.stop)
        with pytest.raises(Unavailable, match="cancelled"):
            await first.ask(Action.COPY)


@in_virtual_time
async def test_a_lost_page_fails_the_copy_and_all_later_steps():
    async with converting() as replicas:
        first = replicas[0]
        first.write([b"lost"])
        first.answer = lambda order: ConvertReply() if isinstance(order, Records) else None
        for names in ("STAGE COPY", "FINISH"):
            with pytest.raises(Unavailable, match="the copy of key 'lost' differs"):
                await steps(replicas, names)


@in_virtual_time
async def test_a_peer_whose_pages_do_not_advance_fails_the_copy():
    async with converting() as replicas:
        replicas[0].answer = lambda fetch: ConvertReply(last=fetch.ranges[0][0])
        with pytest.raises(ProtocolError, match="did not advance"):
            await steps(replicas, "STAGE COPY")


@pytest.mark.parametrize("is_pushed", [False, True])
@in_virtual_time
async def test_a_record_that_the_sender_refuses_fails_the_copy(is_pushed):
    async with converting() as replicas:
        second = replicas[1]
        second.store.clock.pass_ms(3_600_000)
        second.answer = lambda push: bytes((statuses.CLOCK,))
        second.write([b"future"])
        await steps(replicas, "STAGE")
        second.write([b"future"] if is_pushed else [])
        with pytest.raises(Unavailable, match="rejected a record"):
            await steps(replicas, "SEAL" if is_pushed else "COPY")


@pytest.mark.parametrize("order", [Action.SEAL, Fetch([(b"", LAST_DIGEST)], b"")])
@in_virtual_time
async def test_an_unreadable_record_is_not_mistaken_for_a_removed_one(order):
    async with converting() as (first, *_):
        await first.ask(Action.STAGE)
        first.write([b"k"])
        engine, scan, actor = first.store.engine, first.store.engine.scan_packed, first.store.actor

        def failing_scan(*bounds):
            engine.lost += 1
            return scan(*bounds)._replace(unreadable=1)

        engine.unreadable.add(first.entry(b"k").digest)
        engine.scan_packed = failing_scan
        with pytest.raises(Unavailable, match="has lost data"):
            await first.ask(order)
        assert (first.store.actor != actor) == bool(engine.lost)
