"""Trace playback sends each request at its recorded time, as the matching command."""

from __future__ import annotations

from sadik.sim.latency import Constant
from sadik.sim.measurements import Load
from sadik.sim.playback import Playback, Traced, fill
from sadik.sim.testbed import Testbed, measure, recording, steady


def played(*requests: Traced, **quorums: int) -> Load:
    """Play requests on three nodes that are 10 ms apart. Client i connects to node i."""

    async def scenario(bed: Testbed) -> Load:
        await bed.set_properties(**quorums)
        load = Load()
        await fill(bed.client(), requests)
        await bed.sleep(1)
        player = Playback(lambda number: bed.client(load, node=number))
        await player.open(requests)
        await player.play(requests, bed.now_s)
        return load

    shape = steady(nodes=3, sync="interval", slots=False)
    return measure(scenario, shape, link=Constant(10), client_link=Constant(0.1))


def test_a_request_does_not_wait_for_earlier_ones_of_its_client() -> None:
    with recording() as runs:
        load = played(*(Traced(0.004 * number, b"k", "get", 0, 0) for number in range(20)))
    starts = [operation.start_ms for operation in runs[0].operations]
    assert 75 < starts[-1] - starts[0] < 77
    assert min(load.reads.times_ms) > 20
    assert len(load.reads.times_ms) == 20


def test_keys_exist_beforehand_unless_their_first_request_missed() -> None:
    with recording() as runs:
        played(
            Traced(0, b"hit", "get", 40, 0), Traced(0, b"miss", "get", 0, 0), Traced(0, b"new", "add", 9, 0)
        )
    reads = {
        operation.key: [len(seen.value) for seen in operation.values]
        for operation in runs[0].operations
        if not operation.writes
    }
    assert reads == {b"hit": [40], b"miss": []}
    assert [operation.key for operation in runs[0].operations if operation.writes] == [b"hit", b"new"]


def test_a_cas_replaces_what_its_client_has_read() -> None:
    def siblings(*steps: tuple[float, str, int]) -> int:
        requests = [Traced(at_s, b"k", word, 10, client) for at_s, word, client in (*steps, (1, "gets", 2))]
        return max(played(*requests).reads.siblings)

    assert siblings((0, "gets", 0), (0.001, "cas", 0), (0.2, "gets", 1), (0.201, "cas", 1)) == 1
    assert siblings((0, "gets", 0), (0, "gets", 1), (0.2, "cas", 0), (0.4, "cas", 1)) == 2
    assert siblings((0, "cas", 0), (0.2, "cas", 1)) == 1
    assert siblings((0, "put", 0), (0.2, "put", 1)) == 2


def test_a_read_is_stale_if_it_misses_a_delete_and_not_if_it_shows_one() -> None:
    # The writer connects to the key's coordinator, which handles all deletes.
    steps = [(0, "delete", 1), (0.005, "get", 2), (0.1, "get", 2), (0.2, "set", 1), (0.205, "get", 2)]
    load = played(*(Traced(at_s, b"k", word, 10, client) for at_s, word, client in steps), r=1, w=1)
    assert [sample.behind for sample in load.reads.samples] == [1, 0, 1]


def test_an_update_waits_for_the_read_quorum() -> None:
    load = played(Traced(0, b"k", "set", 10, 0), Traced(1, b"k", "incr", 10, 0), r=3, w=1)
    assert load.writes.times_ms[0] < 1 < 20 < load.writes.times_ms[1]
