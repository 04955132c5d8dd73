"""The measurement testbed: links and syncs take virtual time, and clients are timed correctly."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sadik.config import NodeConfig
from sadik.errors import InvalidRequest
from sadik.sim.latency import Constant, Exponential
from sadik.sim.load import Chances, Client, Mixed
from sadik.sim.measurements import Load
from sadik.sim.testbed import Testbed, Through, measure, recording, steady

TWO_SITES = [[Constant(0.5), Constant(40)], [Constant(40), Constant(0.5)]]


def test_a_request_takes_the_hops_and_syncs_that_it_waits_for() -> None:
    """The client's round trip takes 2 ms, the replicas' round trip 2 ms, and the sync of a write 5 ms."""

    async def scenario(bed: Testbed) -> Load:
        return await bed.load(Mixed(), per_s=5, seconds=40)

    load = measure(scenario, steady(nodes=3), link=Constant(1), sync=Constant(5))
    assert load.reads.quantile_ms(0.5) == pytest.approx(4, abs=0.1)
    assert load.writes.quantile_ms(0.5) == pytest.approx(9, abs=0.1)
    assert load.reads.failed == load.writes.failed == load.reads.stale == 0


def test_same_seed_gives_the_same_result() -> None:
    async def scenario(bed: Testbed) -> list[float]:
        return (await bed.load(Mixed(), per_s=200, seconds=1)).reads.times_ms

    first, again, other = (
        measure(scenario, steady(nodes=3), link=Exponential(1), seed=seed) for seed in (1, 1, 2)
    )
    assert first == again != other


def test_reads_of_one_replica_may_be_stale_and_those_of_a_majority_are_not() -> None:
    async def scenario(bed: Testbed) -> list[int]:
        await bed.set_properties(b"weak", r=1, w=1)
        act = Mixed(keys=3)
        loads = [await bed.load(act, per_s=300, seconds=4, bucket=bucket) for bucket in (b"weak", b"0")]
        return [load.reads.stale for load in loads]

    weak, strict = measure(scenario, steady(nodes=3, sync="never"), link=Exponential(10))
    assert weak > 5
    assert strict == 0


def test_a_site_that_is_cut_off_serves_what_its_quorum_allows() -> None:
    async def scenario(bed: Testbed) -> tuple[float, ...]:
        await bed.set_properties(b"near", r=1, w=1)
        before = bed.traffic_bytes()
        bed.cut([1])
        weak, majority = await bed.together(
            bed.load(Mixed(), per_s=20, seconds=10, bucket=b"near", site=1),
            bed.load(Mixed(), per_s=20, seconds=10, site=1),
        )
        bed.cut([1], heal=True)
        await bed.sleep(20)
        again = await bed.load(Mixed(), per_s=20, seconds=10, site=1)
        gained = bed.traffic_bytes() - before
        assert gained[0, 1] > 1000 < gained[1, 0]
        return weak.writes.failed_share, majority.writes.failed_share, again.writes.failed_share

    weak, majority, again = measure(scenario, steady(nodes=3, zones=2, sync="never"), link=TWO_SITES)
    assert (weak, again) == (0, 0)
    assert majority == 1


def test_link_matrix_needs_an_entry_for_each_pair_of_sites() -> None:
    async def scenario(bed: Testbed) -> None:
        raise AssertionError

    with pytest.raises(InvalidRequest, match="3 rows of 3 latencies"):
        measure(scenario, steady(nodes=3, zones=3), link=TWO_SITES)


def test_a_slow_node_shows_by_node_and_over_time() -> None:
    async def scenario(bed: Testbed) -> Load:
        async def fault() -> None:
            await bed.sleep(2)
            bed.slow(bed.nodes[0], link_ms=10, disk_ms=30)
            await bed.sleep(2)
            bed.slow(bed.nodes[0])

        await bed.set_properties(w=1)
        bed.meanwhile(fault())
        return await bed.load(Mixed(reads=0), per_s=20, seconds=6)

    writes = measure(scenario, steady(nodes=3), link=Constant(1), sync=Constant(1)).writes
    medians = {
        node: [round(part.quantile_ms(0.5)) for part in own.over_time(2).values()]
        for node, own in writes.by_node().items()
    }
    # Two replicas with fast disks acknowledge after 23 ms, before the slow node's own disk.
    assert medians == {"n1": [3, 45, 3], "n2": [3, 3, 3], "n3": [3, 3, 3]}


def test_a_one_way_cut_stops_one_direction() -> None:
    async def scenario(bed: Testbed) -> list[bool]:
        await bed.set_properties(r=1, w=1)
        clients = [bed.client(node=number) for number in (0, 1)]
        bed.cut_one_way(bed.nodes[:1], bed.nodes)
        for number, client in enumerate(clients):
            await client.set(b"%d" % number)
        await bed.sleep(0.1)
        return [await client.get(b"%d" % (1 - number)) is not None for number, client in enumerate(clients)]

    assert measure(scenario, steady(nodes=3), link=Constant(1)) == [True, False]


def test_error_in_a_background_fault_ends_the_load() -> None:
    async def scenario(bed: Testbed) -> None:
        async def fault() -> None:
            bed.slow(bed.nodes[7])

        bed.meanwhile(fault())
        await bed.load(Mixed(), per_s=1, seconds=1, clients=1)

    with pytest.raises(IndexError):
        measure(scenario, steady(nodes=3))


def three_sites(far_ms: float) -> list[list[Constant]]:
    return [[Constant(0.25 if number == other else far_ms / 2) for other in range(3)] for number in range(3)]


@pytest.mark.parametrize("through", ["node", "balancer"])
@pytest.mark.parametrize(("far_ms", "clients"), [(80, 1), (80, 30), (1400, 30)])
def test_a_request_does_not_wait_for_an_earlier_one_of_its_client(
    far_ms: float, clients: int, through: Through
) -> None:
    """Reads need one replica, which is in the client's site. Writes need all three sites."""

    async def scenario(bed: Testbed) -> Load:
        await bed.set_properties(r=1, w=3)
        return await bed.load(Mixed(), per_s=100, seconds=4, clients=clients, site=0, through=through)

    load = measure(scenario, steady(nodes=3, zones=3, sync="never"), link=three_sites(far_ms))
    home_ms = 0.5 if through == "node" else 1
    assert load.reads.failed == load.writes.failed == 0
    assert load.reads.quantile_ms(0.95) == pytest.approx(home_ms, abs=0.05)
    assert load.reads.mean_ms < 1.2 * home_ms
    assert load.writes.quantile_ms(0.95) == pytest.approx(far_ms + home_ms, abs=0.1)


def test_layout_aware_client_does_not_wait_for_connections_to_remote_nodes() -> None:
    async def scenario(bed: Testbed) -> Load:
        await bed.set_properties(r=1, w=3)
        return await bed.load(Mixed(), per_s=50, seconds=4, clients=5, site=0, through="layout")

    load = measure(scenario, steady(nodes=3, zones=3, sync="never"), link=three_sites(100))
    assert load.reads.quantile_ms(0.9) < 5, "reads go to the fastest replica"
    assert max(load.writes.times_ms) == pytest.approx(200, abs=1)


def test_nodes_have_the_defaults_of_real_ones() -> None:
    config, real = steady(sync="interval").config(0), NodeConfig()
    for name in ("storage", "limits", "peers", "without_slots", "drain_timeout_ms"):
        assert getattr(config, name) == getattr(real, name), name
    assert replace(config.resp, listen=real.resp.listen) == real.resp


def test_requests_to_a_paused_node_are_timed_from_when_they_were_due() -> None:
    """Most of them need a new connection, whose handshake the node does not answer during the pause."""

    async def scenario(bed: Testbed) -> Load:
        async def stop() -> None:
            await bed.sleep(0.5)
            bed.nodes[0].pause()
            await bed.sleep(1)
            bed.nodes[0].resume()

        bed.meanwhile(stop())
        return await bed.load(Mixed(reads=1), per_s=100, seconds=1.4, clients=1)

    reads = measure(scenario, steady(nodes=1), link=Constant(0.25)).reads
    held = [sample for sample in reads.samples if sample.due_s > 0.5]
    assert len(held) > 60
    assert [sample.time_ms for sample in held] == pytest.approx(
        [1000 * (1.5 - sample.due_s) for sample in held], abs=5
    )


def test_the_latency_of_answers_changes_neither_the_requests_nor_their_times() -> None:
    def asked(link_ms: float) -> list[tuple[float, float]]:
        found: list[tuple[float, float]] = []

        async def scenario(bed: Testbed) -> None:
            async def act(client: Client, rng: Chances) -> None:
                began_s = bed.now_s
                await client.get(b"key")
                found.append((began_s, rng.random()))

            await bed.load(act, per_s=100, seconds=1, clients=2, name="same")

        measure(scenario, steady(nodes=3), link=Constant(link_ms))
        return [(round(at_s - min(found)[0], 6), drawn) for at_s, drawn in sorted(found)]

    assert asked(0.1) == asked(50)


def test_concurrent_requests_are_recorded_as_different_clients() -> None:
    async def scenario(bed: Testbed) -> None:
        await bed.load(Mixed(), per_s=200, seconds=1, clients=1)
        await bed.client().get(b"key")

    with recording() as histories:
        measure(scenario, steady(nodes=3), link=Constant(10))
    ended_ms: dict[int, float] = {}
    for operation in histories[0].operations:
        assert operation.start_ms >= ended_ms.get(operation.client, 0)
        ended_ms[operation.client] = operation.end_ms
    assert len(ended_ms) > 5
