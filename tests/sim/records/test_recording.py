"""Run files hold each message's send and arrival times, and each node's versions.

Recording does not change a run.
"""

from __future__ import annotations

import pytest

from sadik.sim.history import History, decode_lines
from sadik.sim.latency import Constant
from sadik.sim.load import Mixed
from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run import run_plan
from sadik.sim.records.recording import encode_run
from sadik.sim.testbed import Testbed, measure, recording, steady


def recorded(scenario, **shape) -> History:
    """Three nodes 10 ms apart, read back from their run file."""
    with recording() as histories:
        measure(scenario, steady(nodes=3, sync="never", **shape), link=Constant(10), client_link=Constant(1))
    return decode_lines(encode_run(histories[0]).splitlines(keepends=True))


def test_a_write_has_its_messages_and_leaves_a_version_at_each_node() -> None:
    async def scenario(bed: Testbed) -> None:
        await bed.set_properties(r=1, w=3)
        client = bed.client(node=0)
        await client.open()
        await client.set(b"cart", 2)
        await client.get(b"cart")

    history = recorded(scenario)
    write, read = history.operations
    assert (history.setup.r, history.setup.w) == (1, 3)
    assert (write.kind, write.node, write.outcome, read.values[0].value) == ("blind", "n1", "done", b"0.")
    messages = [
        (message.kind, round(message.sent_ms - write.start_ms), round(message.arrived_ms - write.start_ms))
        for message in history.messages
        if message.keys == ("cart",) and message.sent_ms < write.end_ms
    ]
    assert messages == [
        ("request", 0, 1),
        *[("SETS", 1, 11)] * 2,
        *[("SETS reply", 11, 21)] * 2,
        ("answer", 21, 22),
    ]
    held = {
        holding.node: (round(holding.at_ms - write.start_ms), holding.text) for holding in history.holdings
    }
    assert held == {"n1": (1, "[n1:1] 0."), "n2": (11, "[n1:1] 0."), "n3": (11, "[n1:1] 0.")}


def test_a_message_arrives_after_a_cut_or_never_and_a_wiped_node_holds_nothing() -> None:
    async def scenario(bed: Testbed) -> None:
        await bed.set_properties(w=1)
        client = bed.client(node=0)
        await client.set(b"cart", 2000)
        await bed.sleep(1)
        bed.cut([1, 2])
        await client.set(b"cart", 2000)
        bed.nodes[2].kill()
        await bed.sleep(0.3)
        bed.cut([1, 2], heal=True)
        bed.nodes[2].wipe()
        await bed.start(bed.nodes[2])
        await bed.sleep(3)

    history = recorded(scenario, zones=3)
    split, _, crash = history.faults
    assert (split.nodes, split.others, crash.kind, crash.nodes) == (("n2", "n3"), ("n1",), "crash", ("n3",))
    assert split.end_ms == crash.end_ms == pytest.approx(crash.start_ms + 300)
    during = {
        message.receiver: message
        for message in history.messages
        if split.start_ms < message.sent_ms < split.end_ms
    }
    assert during["n2"].arrived_ms > split.end_ms
    assert during["n3"].arrived_ms == -1
    assert [len(holding.values) for holding in history.holdings if holding.node == "n3"] == [1, 0, 1]


def test_recording_changes_no_latency() -> None:
    async def scenario(bed: Testbed) -> list[float]:
        return (await bed.load(Mixed(), per_s=100, seconds=1, clients=5)).writes.times_ms

    plain = measure(scenario, steady(nodes=3))
    with recording():
        assert measure(scenario, steady(nodes=3)) == plain


@pytest.mark.parametrize(("seed", "profile"), [(1, "default"), (2, "disks"), (3, "types"), (4, "sites")])
def test_recording_changes_no_seed(seed: int, profile: str) -> None:
    plan = draw_plan(seed, profile, operations=40)
    plain, result = run_plan(plan), run_plan(plan, record=True)
    assert (result.hash, result.violations) == (plain.hash, plain.violations)
    history = decode_lines(encode_run(result.history).splitlines(keepends=True))
    assert history.operations == plain.history.operations
    assert history.holdings
    assert all(
        message.arrived_ms == -1 or message.arrived_ms >= message.sent_ms for message in history.messages
    )
    assert sum(message.arrived_ms > 0 for message in history.messages) > len(history.messages) / 2


def test_compressed_and_relayed_cross_site_writes_are_recorded() -> None:
    async def scenario(bed: Testbed) -> None:
        await bed.set_properties(n=4, w=4)
        await bed.sleep(5)
        await bed.client(node=0).ask(b"cart", b"SET", b"cart", b"milk" * 500)

    with recording() as histories:
        remote, local = Constant(40), Constant(1)
        measure(scenario, steady(nodes=4, zones=2, sync="never"), link=[[local, remote], [remote, local]])
    messages = [
        (message.sender, message.receiver, message.kind)
        for message in histories[0].messages
        if message.keys == ("cart",)
    ]
    (relay,) = [receiver for _, receiver, kind in messages if kind == "SPREAD"]
    (other,) = {"n2", "n4"} - {relay}
    assert {(relay, other, "PASSED"), (relay, "n1", "SETS reply"), (other, "n1", "SETS reply")} <= set(
        messages
    )
    assert "COMPRESSED" not in {message.kind for message in histories[0].messages}
