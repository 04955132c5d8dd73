"""The client in a strongly consistent bucket: updates, conditional writes, and reads without a staleness
check."""

from __future__ import annotations

import asyncio

import pytest

from sadik.errors import ConditionFailed, InvalidRequest, Unavailable
from tests.client.fake_nodes import CUT, KEY, FakeNode, bulk, client, context_of, fakes, lay_out, values

OLD, NEW = context_of(KEY, (1, 5)), context_of(KEY, (1, 6))
CHANGED = b"-CONDITION the value has changed; nothing was done\r\n"


def run(scenario, *answers, is_strong=True):
    """Run a scenario against two nodes that send these replies, repeating the last. Return the commands."""
    remaining, commands = list(answers), []

    def script(command):
        commands.append(command)
        answer = remaining.pop(0) if len(remaining) > 1 else remaining[0]
        return answer(command) if callable(answer) else answer

    async def main():
        nodes = FakeNode(script), FakeNode(script)
        async with fakes(*nodes):
            lay_out(nodes, is_strong=is_strong)
            async with client(*nodes) as opened:
                await scenario(opened, nodes)

    asyncio.run(main())
    return commands


def test_update_retries_with_the_current_value_if_its_condition_fails():
    async def scenario(opened, nodes):
        assert await opened.update(KEY, lambda old: (old or b"") + b"!", ttl_ms=9) == b"b!"
        assert nodes[1].commands == []

    answers = values(b""), CHANGED, values(OLD, b"a"), CHANGED, values(NEW, b"b"), bulk(NEW)
    assert run(scenario, *answers)[1::2] == [
        [b"SADIK.PUT", KEY, b"", b"!", b"TTL_MS", b"9", b"ONLY", b"NEW"],
        [b"SADIK.PUT", KEY, OLD, b"a!", b"TTL_MS", b"9", b"ONLY", b"UNCHANGED"],
        [b"SADIK.PUT", KEY, NEW, b"b!", b"TTL_MS", b"9", b"ONLY", b"UNCHANGED"],
    ]


def test_none_deletes_and_a_missing_key_needs_no_delete():
    async def drop(old):
        await asyncio.sleep(0)

    async def scenario(opened, nodes):
        assert await opened.update(KEY, drop, ttl_ms=9) is None
        assert await opened.update(KEY, drop) is None

    read = [b"SADIK.GET", KEY]
    commands = run(scenario, values(OLD, b"a"), bulk(NEW), values(b""))
    assert commands == [read, [b"SADIK.DEL", KEY, OLD, b"ONLY", b"UNCHANGED"], read]


@pytest.mark.parametrize("answer", [CUT, b"-UNAVAILABLE no majority; may have been applied\r\n"])
def test_unknown_outcome_ends_an_update(answer):
    async def scenario(opened, nodes):
        with pytest.raises(Unavailable) as raised:
            await opened.update(KEY, lambda old: "new")
        assert raised.value.maybe_applied

    assert len(run(scenario, values(OLD, b"a"), answer)) == 2


def test_refused_write_is_sent_again_with_its_condition():
    async def scenario(opened, nodes):
        assert await opened.update(KEY, lambda old: "new") == b"new"

    _, first, second = run(scenario, values(OLD, b"a"), b"-UNAVAILABLE nothing was done\r\n", bulk(NEW))
    assert first == second


def test_update_times_out_with_a_known_outcome():
    async def slow(old):
        loop = asyncio.get_running_loop()
        over = loop.create_future()
        loop.call_later(0.5, over.set_result, b"late")
        return await over

    async def scenario(opened, nodes):
        with pytest.raises(ConditionFailed, match=r"in all \d+ attempt"):
            await opened.update(KEY, lambda old: "new", timeout_ms=500)
        with pytest.raises(Unavailable, match="nothing was done") as raised:
            await opened.update(KEY, slow, timeout_ms=450)
        assert not raised.value.maybe_applied

    commands = run(scenario, lambda command: values(OLD, b"a") if command[0] == b"SADIK.GET" else CHANGED)
    assert 3 <= len(commands) < 40
    assert commands[-1][0] == b"SADIK.GET"


def test_faulty_function_writes_nothing():
    async def scenario(opened, nodes):
        with pytest.raises(ZeroDivisionError):
            await opened.update(KEY, lambda old: 1 / 0)
        with pytest.raises(InvalidRequest, match="the result of an update's function"):
            await opened.update(KEY, lambda old: 5)
        with pytest.raises(InvalidRequest, match="only must be"):
            await opened.put(KEY, b"v", only="NX")

    assert run(scenario, values(OLD, b"a")) == [[b"SADIK.GET", KEY]] * 2


def test_only_unchanged_takes_the_context_of_the_session():
    async def scenario(opened, nodes):
        await opened.get(KEY)
        with pytest.raises(ConditionFailed):
            await opened.put(KEY, b"v", only="unchanged")
        await opened.delete(KEY, only="known")

    assert run(scenario, values(OLD, b"a"), CHANGED, bulk(NEW))[1:] == [
        [b"SADIK.PUT", KEY, OLD, b"v", b"ONLY", b"UNCHANGED"],
        [b"SADIK.DEL", KEY, b"", b"ONLY", b"KNOWN"],
    ]


@pytest.mark.parametrize("knows", [True, False])
def test_deleted_key_without_a_context_is_not_a_stale_read(knows):
    """The client may have opened before the bucket became strongly consistent."""

    async def scenario(opened, nodes):
        lay_out(nodes, is_strong=True)
        await opened.get(KEY)
        assert (await opened.get(KEY, timeout_ms=5000)).value is None
        assert (opened.statistics().stale == 0) == knows

    run(scenario, values(OLD, b"a"), values(b""), is_strong=knows)


def test_stale_fast_read_is_repeated_as_a_linearizable_one():
    async def scenario(opened, nodes):
        assert (await opened.get(KEY, r=1)).value == b"b"
        assert (await opened.get(KEY, r=1)).value is None

    fast = [b"SADIK.GET", KEY, b"R", b"1"]
    assert run(scenario, values(NEW, b"b"), values(OLD, b"a"), values(b"")) == [fast, fast, fast[:2]]


def test_queue_reports_a_pop_of_unknown_outcome():
    async def scenario(opened, nodes):
        with pytest.raises(Unavailable) as raised:
            await anext(aiter(opened.queue(KEY)))
        assert raised.value.maybe_applied

    assert [command[0] for command in run(scenario, CUT)] == [b"BLPOP"]


def test_an_eventually_consistent_queue_counts_a_pop_of_unknown_outcome():
    async def scenario(opened, nodes):
        assert await anext(aiter(opened.queue(KEY))) == b"job"
        assert opened.statistics().unknown == 1

    commands = run(scenario, CUT, b"*2\r\n" + bulk(KEY) + bulk(b"job"), is_strong=False)
    assert [command[0] for command in commands] == [b"BLPOP", b"BLPOP"]
