"""The driver switches a bucket only after all members confirm each phase, and can recover in any phase."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from functools import partial

import pytest

from sadik.errors import InvalidRequest, LimitReached, Unavailable
from sadik.features.conversions.messages import ConvertReply
from sadik.node.buckets.bucket import StagedCopy, spare_of
from sadik.node.buckets.properties import BucketProperties
from sadik.node.usage import NodeCapacity
from tests.features.conversions.scripted_members import NODES, TAGS, Members, fail
from tests.network import in_virtual_time
from tests.node.store import BUCKET

STRONG = BucketProperties(consistent=True)
COPY = "hold copying STAGE COPY copying CATCH_UP hold paused paused SEAL FINISH PREPARE switched over"
EMPTY = "hold paused paused prepared"
STEPS = ["copying", "STAGE", "COPY", "CATCH_UP", "paused", "SEAL", "FINISH", "PREPARE"]


@pytest.mark.parametrize(("target", "trace", "flushed_at"), [(TAGS, COPY, 9), (STRONG, f"{COPY} open", 0)])
@in_virtual_time
async def test_a_bucket_with_records_is_copied_and_switched(target, trace, flushed_at, caplog):
    members = Members()
    members.buckets.truncate(BUCKET, 9)
    await members.convert(target)
    assert (members.trace, members.recipients) == (trace, [*NODES])
    assert (members.bucket.generation, members.bucket.flushed_at) == (1, flushed_at)
    assert (members.steps["PREPARE"].flushed_at, members.steps["PREPARE"].stamp) == (9, len(NODES) - 1)
    assert [step for step, limit in members.timeouts.items() if limit] == ["SEAL", "FINISH", "PREPARE"]
    assert (caplog.messages, {*members.changed}) == ([], {BUCKET})


@in_virtual_time
async def test_an_empty_bucket_only_gets_its_properties():
    members = Members(has_records=False)
    members.hear("over", stamp=1 << 62)
    await members.convert()
    assert members.trace == f"{EMPTY} filling over"
    assert (members.bucket.generation, members.bucket.properties) == (0, TAGS)
    assert members.bucket.conversion.stamp > 1 << 62


@in_virtual_time
async def test_a_bucket_that_gets_its_first_key_meanwhile_is_copied():
    members = Members(has_records=False)
    members.hooks["prepared"] = [partial(setattr, members, "has_records", True)]
    await members.convert()
    assert members.trace == f"{EMPTY} {COPY}"


@pytest.mark.parametrize("properties", [TAGS, STRONG])
@pytest.mark.parametrize(("has_records", "flush"), [(True, " flush"), (False, "")])
@in_virtual_time
async def test_a_removal_flushes_any_records(properties, has_records, flush):
    members = Members(has_records=has_records)
    members.buckets.set_properties(BUCKET, properties)
    await members.convert(None)
    assert (members.trace, members.bucket.is_removed) == (f"{EMPTY} filling{flush} filling over", True)


@pytest.mark.parametrize(
    ("before", "during", "wanted", "after"),
    [(None, "one", None, "one"), (None, "one", "spread", "spread"), ("one", "one", None, None), (None,) * 4],
)
@in_virtual_time
async def test_a_single_coordinator_chosen_during_the_copy_is_kept(before, during, wanted, after):
    members = Members()
    members.buckets.set_properties(BUCKET, BucketProperties(updates=before))
    members.hooks["COPY"] = [lambda: members.buckets.set_properties(BUCKET, BucketProperties(updates=during))]
    named = ("tags",) if wanted == before else ("tags", "updates")
    await members.driver.run(BUCKET, BucketProperties(tags=True, updates=wanted), named)
    assert (members.bucket.properties.updates or None) == after


@in_virtual_time
async def test_the_driver_waits_for_all_pages_and_reports_progress():
    members, seen = Members(), []
    members.copy_replies = [ConvertReply(sent=75), ConvertReply(sent=100, checked=25)]

    def record_progress():
        seen.extend(progress.work.percent for progress in members.driver.progress())

    members.hooks = {"COPY": [record_progress] * 4, "SEAL": [record_progress]}
    await members.convert()
    await members.convert(STRONG)
    members.hear("copying", driver="n2")
    record_progress()
    assert seen == [0, 50, 75, 99, 0]


@pytest.mark.parametrize(("slow", "rounds"), [(2, 3), (20, 8)])
@in_virtual_time
async def test_clients_pause_only_after_a_quick_catch_up_or_too_many_slow_ones(slow, rounds):
    members = Members()
    members.hooks["CATCH_UP"] = [partial(members.store.clock.pass_ms, 50)] * slow
    await members.convert()
    assert members.events.count("CATCH_UP") == rounds


# Refusals and failures.


@in_virtual_time
async def test_a_conversion_that_cannot_begin_pauses_no_node(monkeypatch):
    members = Members()
    monkeypatch.setattr("sadik.node.buckets.registry.BUCKETS_MAX", 1)
    with pytest.raises(LimitReached):
        await members.driver.run(b"new", TAGS)
    members.up.remove("n3")
    with pytest.raises(Unavailable, match=r"n3 cannot be reached: .*`sadik remove n3`; nothing was done"):
        await members.convert()
    members.hear("copying")
    with pytest.raises(Unavailable, match="is being converted"):
        await members.convert()
    assert members.trace == ""


@pytest.mark.parametrize(
    ("down", "advice"),
    [
        (["n4"], "it is not in the layout, so start it or run `sadik remove n4`"),
        (["n3"], "start it, or take n3 out of the layout and run `sadik remove n3`"),
        (["n3", "n4"], "start them, or take n3 out of the layout and run `sadik remove n3 n4`"),
    ],
)
@in_virtual_time
async def test_a_refusal_names_the_steps_that_are_left_for_each_absent_member(down, advice):
    members = Members()
    members.view.layout.names = NODES[:3]
    members.up -= {*down}
    with pytest.raises(Unavailable, match=f"{', '.join(down)} cannot be reached: {advice}; nothing"):
        await members.convert()


@in_virtual_time
async def test_a_copy_needs_a_settled_layout():
    members = Members()
    members.view.layout.is_settled = False
    with pytest.raises(InvalidRequest, match="rebalancing is still in progress"):
        await members.convert()
    asyncio.get_running_loop().call_later(0.1, setattr, members.view.layout, "is_settled", True)
    await members.driver.wait_for_rebalancing()
    assert members.view.layout.is_settled


@pytest.mark.parametrize(
    ("partition", "memory_bytes", "fits"),
    [(None, 15_600, True), (None, 15_000, False), (0, 1, True), (1, 35_000, False), (1, 35_800, True)],
)
@in_virtual_time
async def test_the_new_replicas_need_capacity_for_the_copy(partition, memory_bytes, fits):
    members = Members()
    members.capacities["n4"] = NodeCapacity("log", 0, memory_bytes, None)
    with nullcontext() if fits else pytest.raises(LimitReached, match="node n4 would need"):
        await members.convert(
            TAGS if partition is None else BucketProperties(together=True, partition=partition)
        )


@pytest.mark.parametrize("event", ["hold", "COPY", "CATCH_UP"])
@in_virtual_time
async def test_undelivered_hints_prevent_the_switch(event):
    members = Members()
    members.hooks[event] = [partial(setattr, members, "has_hints", True)]
    with pytest.raises(Unavailable, match="has hints to deliver"):
        await members.convert()
    assert "SEAL" not in members.events


@pytest.mark.parametrize("event", STEPS)
@pytest.mark.parametrize("text", ["n2 does not answer", "cancelled the conversion"])
@in_virtual_time
async def test_a_failure_or_a_veto_before_the_switch_leaves_the_bucket_unchanged(event, text, caplog):
    members = Members()
    members.hooks[event] = [fail if text.startswith("n2") else partial(members.hear, "over")]
    with pytest.raises(Unavailable, match=f"{text}; nothing was done"):
        await members.convert()
    assert {*members.events[members.events.index(event) + 1 :]} == {"over"}
    assert (members.bucket.generation, members.driver.blocked_reasons, caplog.messages) == (0, {}, [])


@pytest.mark.parametrize(("event", "skipped"), [("hold", 0), ("COPY", 0), ("hold", 1)])
@in_virtual_time
async def test_a_concurrent_conversion_by_another_driver_is_left_alone(event, skipped):
    members = Members()
    members.hooks[event] = [None] * skipped + [partial(members.hear, "copying", stamp=1 << 62, driver="n2")]
    with pytest.raises(Unavailable, match="nothing was done"):
        await members.convert()
    assert (members.phase, members.bucket.conversion.driver) == ("copying", "n2")


@pytest.mark.parametrize("flushes", [4, 5])
@in_virtual_time
async def test_a_flush_at_another_member_restarts_the_copy_up_to_four_times(flushes):
    members = Members()
    members.hooks["COPY"] = [fail] * flushes
    members.hooks["over"] = [
        partial(members.buckets.truncate, BUCKET, 1 + timestamp) for timestamp in range(flushes)
    ]
    with (
        nullcontext()
        if flushes == 4
        else pytest.raises(Unavailable, match="flushed during every conversion attempt")
    ):
        await members.convert()
    assert members.events.count("STAGE") == 5


@in_virtual_time
async def test_a_decided_conversion_is_retried_every_second_and_logs_its_reason_once(caplog):
    members = Members(has_records=False)
    members.hooks["filling"] = [fail, fail]
    with pytest.raises(Unavailable, match="resumes automatically") as raised:
        await members.convert()
    assert raised.value.maybe_applied
    await members.tick()
    await members.tick(999)
    assert [progress.blocked_reason for progress in members.driver.progress()] == ["n2 does not answer"]
    assert len(caplog.messages) == 1
    await members.tick(1)
    assert members.phase == "over"
    await members.tick()
    assert members.driver.blocked_reasons == {}


@in_virtual_time
async def test_a_new_conversion_is_refused_during_the_copy_but_queued_in_the_last_phase():
    members = Members()
    first = await members.begin("COPY")
    with pytest.raises(Unavailable, match="is being converted"):
        await members.convert()
    await members.tick()
    await first
    await asyncio.gather(await members.begin("over"), members.convert(), members.convert())
    assert members.trace == " ".join([COPY] * 4)


@pytest.mark.parametrize(("phase", "has_spare"), [("paused", False), ("over", False), ("copying", True)])
@in_virtual_time
async def test_an_operator_can_cancel_only_while_clients_write(phase, has_spare):
    members = Members()
    assert not await members.driver.cancel(BUCKET)
    members.hear("copying")
    assert await members.driver.cancel(BUCKET)
    assert members.trace == "over"
    members.hear(phase, has_spare=has_spare)
    with pytest.raises(InvalidRequest, match="cannot cancel the conversion"):
        members.on_cancel(BUCKET, members.bucket.conversion.stamp)


@in_virtual_time
async def test_a_delayed_cancellation_leaves_a_later_conversion_alone():
    members = Members()
    members.hear("copying")
    deliver = members.call

    async def delayed(node, request, *, timeout_ms):
        members.hear("copying", stamp=request.stamp + 1)
        await deliver(node, request, timeout_ms=timeout_ms)

    members.call = delayed
    with pytest.raises(InvalidRequest, match="has ended or started again"):
        await members.driver.cancel(BUCKET)
    assert members.phase == "copying"


@in_virtual_time
async def test_a_shutdown_stops_the_running_conversion():
    members = Members()
    task = await members.begin("COPY")
    members.driver.stop()
    with pytest.raises(Unavailable, match="node n1 is stopping") as raised:
        await task
    assert raised.value.maybe_applied
    assert (members.is_stopped, members.events[-1]) == (True, "COPY")


@pytest.mark.parametrize(
    ("phase", "driver", "yields"),
    [("paused", "n2", True), ("paused", "n1", False), ("switched", "n2", False)],
)
@in_virtual_time
async def test_a_driver_stops_before_it_confirms_a_phase_of_another_driver(phase, driver, yields):
    members = Members()
    task = await members.begin(phase)
    members.hear(phase, driver=driver)
    running = len(asyncio.all_tasks())
    await members.driver.yield_to_driver(BUCKET)
    assert (len(asyncio.all_tasks()) < running) == yields
    with pytest.raises(Unavailable, match="changed concurrently") if yields else nullcontext():
        await task


# Recovery.


@pytest.mark.parametrize(
    ("phase", "driver", "part", "trace", "after"),
    [
        ("copying", "this", "", "", "over"),
        ("paused", "this", "", "", "over"),
        ("prepared", "this", "", "prepared over", "over"),
        ("filling", "this", "empty", "filling over", "over"),
        ("switched", "this", "", "switched over", "over"),
        ("paused", "up", "staged", "", "paused"),
        ("prepared", "up", "staged", "", "prepared"),
        ("switched", "up", "", "", "switched"),
        ("paused", "down", "staged", "", "over"),
        ("paused", "down", "empty", "", "over"),
        ("paused", "down", "", "paused", "over"),
        ("paused", "down", "joining", "", "paused"),
        ("paused", "removed", "joining", "paused", "over"),
        ("prepared", "down", "staged", "", "prepared"),
        ("switched", "down", "", "switched over", "over"),
        ("prepared", "removed", "staged", "prepared over", "over"),
        ("prepared", "removed", "second", "", "prepared"),
    ],
)
@in_virtual_time
async def test_an_abandoned_conversion_is_ended_only_by_a_node_that_may_decide(
    phase, driver, part, trace, after
):
    members = Members()
    members.hear(phase, driver="n1" if driver == "this" else "n2", generation=int(part != "empty"))
    if driver in ("down", "removed"):
        members.up.remove("n2")
    if driver == "removed":
        members.present.remove("n2")
    if part == "staged":
        staged = StagedCopy(members.buckets.next_space(), members.bucket.conversion.stamp)
        members.buckets.update(members.bucket, staged=staged)
    elif part == "joining":
        members.view.me = -1
    elif part == "second":
        members.present.add("n0")
    for _ in range(3):
        await members.tick()
    assert (members.trace, members.phase) == (trace, after)
    assert {*members.recipients} <= {"n1", *members.up}


@in_virtual_time
async def test_a_restarted_driver_opens_the_bucket_that_it_has_switched():
    members = Members()
    members.buckets.set_properties(BUCKET, STRONG)
    members.hear("switched", driver="n1")
    await members.tick()
    assert members.trace == "switched over open"


@pytest.mark.parametrize(
    ("phase", "driver", "later"), [("paused", "n9", "prepared"), ("prepared", "n1", "switched")]
)
@in_virtual_time
async def test_recovery_cancels_nothing_if_a_member_knows_a_later_phase(phase, driver, later):
    members = Members()
    members.hear(phase, driver=driver)
    members.hooks[phase] = [partial(members.hear, later)]
    await members.tick()
    assert members.phase == later


@in_virtual_time
async def test_keys_in_the_spare_bucket_of_an_earlier_version_are_copied_before_it_is_removed():
    members = Members()
    spare = members.buckets.for_write(spare_of(BUCKET))
    members.hear("over")
    await members.tick()
    members.hear("filling", driver="n1", has_spare=True, generation=0)
    for _ in range(3):
        await members.tick()
    assert (members.trace, spare.is_removed) == (f"filling {COPY.removeprefix('hold ')} flush-spare", True)


@in_virtual_time
async def test_removing_a_spare_bucket_needs_all_members_and_counts_as_a_write_to_its_bucket():
    members, written = Members(), []
    members.writing = lambda names: nullcontext(written.extend(names))
    members.hear("paused")
    await members.driver.remove_unused(spare_of(BUCKET))
    members.up.clear()
    with pytest.raises(Unavailable, match="cannot be reached"):
        await members.driver.remove_unused(spare_of(BUCKET))
    assert (members.trace, written) == ("flush-spare", [BUCKET])
