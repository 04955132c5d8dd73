"""A user's program runs in the simulator, under the faults that it asks for."""

from __future__ import annotations

import asyncio
import random
import re
import socket
import subprocess
import threading
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from docs.example.sadik_example.engine import SqliteEngine
from sadik.errors import InvalidRequest, Unavailable
from sadik.metrics import Registry
from sadik.node.embedded import form_cluster, open_node
from sadik.sim.programs import SimulationError, simulate
from tests.sim.programs.clusters import KEYS, fill, lost, simulated


async def duration_ms(world, request):
    began_s = world.now_s
    await request
    return 1000 * (world.now_s - began_s)


@simulated
async def test_sites_have_their_round_trip_times(world, nodes):
    world.set_rtt("ams", "sfo", 150)
    a, b, _ = await nodes.form("abc", ["ams", "nyc", "sfo"])
    assert await duration_ms(world, a.put(b"key", b"v")) == pytest.approx(80, abs=5)
    assert await duration_ms(world, a.put(b"key", b"v", w=3)) == pytest.approx(150, abs=5)
    assert await duration_ms(world, b.put(b"key", b"v", w=3)) == pytest.approx(80, abs=5)


@simulated
async def test_a_cut_holds_until_it_is_healed_also_for_new_nodes(world, nodes):
    a, b, c = await nodes.form("abc", ["ams", "ams", "nyc"])
    world.cut("nyc")
    world.cut(a, "b")
    for node in (a, b, c):
        with pytest.raises(Unavailable):
            await node.put(b"key", b"v")
    with pytest.raises(Unavailable, match="joining the cluster via seeds"):
        await nodes.open("d", a, zone="nyc", join_timeout_ms=2000)
    world.heal(a, "b")
    await form_cluster(a, b)
    await fill(a)
    with pytest.raises(Unavailable):
        await c.get(b"key")
    world.heal()
    await form_cluster(a, b, c)
    assert not await lost(c)
    for wrong, text in (
        (partial(world.cut, "mars"), "unknown node or site 'mars'"),
        (partial(world.heal, a), "no active cut"),
    ):
        with pytest.raises(InvalidRequest, match=text):
            wrong()


@simulated
async def test_a_crash_ends_the_calls_of_a_node_and_a_restart_revives_it(world, nodes):
    a, _, _ = await nodes.form("abc", ["ams", "nyc", "nyc"], on_disk=True)
    address, putting = a.address, asyncio.ensure_future(a.put(b"key", b"v"))
    await asyncio.sleep(0.01)
    world.crash(a)
    for request, maybe_applied in ((putting, True), (a.put(b"key", b"w"), False)):
        with pytest.raises(Unavailable) as failure:
            await request
        assert failure.value.maybe_applied == maybe_applied
    await world.restart(a)
    assert a.address == address
    await form_cluster(a)
    assert (await a.get(b"key")).values == [b"v"]


@pytest.mark.parametrize("engine", ["log", SqliteEngine])
@simulated
async def test_the_disk_survives_a_crash_but_not_a_wipe(world, nodes, engine):
    node = await nodes.open("a", data="/var/lib/cart", sync="always", engine=engine, registry=Registry())
    await fill(node)
    world.crash(node, power_cut=True)
    await world.restart(node)
    assert not await lost(node)
    await world.restart(node, wipe=True)
    assert await lost(node) == KEYS


@simulated
async def test_a_frozen_node_answers_when_it_thaws(world, nodes):
    a, b, _ = await nodes.form("abc")
    await fill(a)
    world.freeze(a)
    reading = asyncio.ensure_future(a.get(KEYS[0]))
    await asyncio.sleep(1)
    assert not await lost(b)
    assert not reading.done()
    world.thaw(a)
    assert (await reading).values == [KEYS[0]]
    # The end of the story must not wait for them.
    world.freeze(a)
    world.crash(b)


@pytest.mark.parametrize(
    ("peer", "advertise"),
    [("127.0.0.1:700{}", None), ("localhost:700{}", None), ("0.0.0.0:7381", "cart-{}.example:7381")],
)
def test_three_processes_keep_their_addresses_and_crash_with_their_nodes(peer, advertise):
    counts = []

    async def service(number):
        seeds = [(advertise or peer).format(other) for other in range(3)]
        options = {"advertise": advertise and advertise.format(number), "secret": "a secret of the nodes"}
        async with open_node(
            f"n{number}", peer=peer.format(number), seeds=seeds, partitions=16, **options
        ) as node:
            await node.add_nodes("n0", "n1", "n2")
            await form_cluster(node)
            await node.put(b"starts", b"%d" % number)
            counts.append(len((await node.get(b"starts")).values))
            await asyncio.Event().wait()

    async def scenario(world):
        for number in range(3):
            world.start(f"n{number}", partial(service, number))
        await asyncio.sleep(10)
        await world.restart("n0")
        await asyncio.sleep(10)

    simulate(scenario)
    assert counts[3:] == [4]


def test_programs_reach_each_other_by_the_names_of_their_machines():
    async def greet(reader, writer):
        writer.write(b"hello, " + await reader.readline())
        writer.close()

    async def server():
        await asyncio.start_server(greet, "0.0.0.0", 80)
        await asyncio.Event().wait()

    async def scenario(world):
        answer = asyncio.get_running_loop().create_future()

        async def client():
            await asyncio.sleep(1)
            reader, writer = await asyncio.open_connection("web", 80)
            writer.write(b"client\n")
            answer.set_result((await reader.read(), round(world.now_s, 1)))
            writer.close()

        world.start("web", server, site="ams")
        world.start("client", client, site="nyc")
        return await answer

    assert simulate(scenario, rtt_ms=100) == (b"hello, client\n", 1.2)


@simulated
async def test_random_faults_are_over_after_their_block(world, nodes):
    cluster = await nodes.form("abc", ["ams", "ams", "nyc"], on_disk=True)
    async with world.random_faults("cut", "crash", "freeze", "power_cut", every_s=0.3, lasting_s=0.5):
        for _ in range(100):
            with suppress(Unavailable):
                await cluster[0].get(b"key", timeout_ms=100)
            await asyncio.sleep(0.1)
    assert {fault.kind for fault in world.history.faults} == {"split", "crash", "pause", "power_cut"}
    assert all(fault.end_ms >= 0 for fault in world.history.faults)
    await form_cluster(cluster)
    await cluster[2].put(b"key", b"v", w=3)
    with pytest.raises(InvalidRequest, match="unknown fault kind 'flood'"):
        world.random_faults("flood")


@pytest.mark.parametrize(
    ("forbidden_call", "text"),
    [
        (lambda: asyncio.to_thread(print), "a thread"),
        (lambda: threading.Thread(target=print).start(), "a thread"),
        (lambda: socket.socket(), "a real socket"),
        (lambda: asyncio.create_subprocess_exec("true", stdout=subprocess.DEVNULL), "a subprocess"),
        (lambda: asyncio.Event().wait(), "did not finish within timeout_s=600"),
    ],
)
def test_what_cannot_be_simulated_is_refused(forbidden_call, text):
    async def scenario(world):
        with suppress(Exception):
            await forbidden_call()

    with pytest.raises(SimulationError, match=text):
        simulate(scenario)


@pytest.mark.parametrize(
    "start", [lambda world, work: world.start("a", work), lambda _, work: asyncio.create_task(work())]
)
def test_an_error_that_the_story_does_not_await_fails_the_run(start):
    async def work():
        raise KeyError("lost")

    async def scenario(world):
        start(world, work)
        await asyncio.sleep(5)

    with pytest.raises(KeyError, match="lost") as failure:
        simulate(scenario, seed=9)
    assert "scenario with seed=9, after 0.000 s" in failure.value.__notes__[-1]


def test_a_simulation_runs_inside_an_event_loop_and_seeds_the_random_module():
    """A notebook's cells run in an event loop."""

    async def scenario(world):
        async with open_node("a", partitions=16) as node:
            await node.put(b"key", b"%d" % random.getrandbits(32))
            return (await node.get(b"key")).values

    async def cell():
        state = random.getstate()
        results = [simulate(scenario, seed=seed) for seed in (1, 1, 2)]
        assert random.getstate() == state
        await asyncio.sleep(0)
        return results

    first, again, other = asyncio.run(cell())
    assert first == again != other


def test_invalid_arguments_are_refused_with_a_reason():
    async def scenario(world):
        pass

    for arguments, options, text in (
        ([scenario(None)], {}, "not story()"),
        ([scenario], {"seed": "7"}, "seed must be an integer"),
        ([scenario], {"rtt_ms": -1}, "rtt_ms must be"),
    ):
        with pytest.raises(InvalidRequest, match=text):
            simulate(*arguments, **options)


def test_first_program_of_the_manual_prints_the_documented_output(capsys):
    page = (Path(__file__).parents[3] / "docs" / "study" / "programs.md").read_text()
    program = re.search(r"```py\n(.*?)```", page, re.DOTALL)[1]
    exec(program, {})
    assert capsys.readouterr().out.splitlines() == re.findall(r"print.*# (.*)", program)
