"""The load monitor's conclusions from the times of its ticks, the CPU time and the page faults."""

import pytest

from sadik.metrics.registry import Registry
from sadik.node.load import LoadMonitor, describe_key

MS = 1_000_000


class Process:
    def __init__(self):
        self.now_ns, self.cpu_ns, self.faults = 100_000 * MS, 7000 * MS, 9000
        self.load = LoadMonitor(self, lambda: (self.cpu_ns, self.faults), Registry())
        assert (self.load.read_delay_ns(), self.load.was_frozen(), self.load.is_busy) == (0, True, False)
        self.tick()

    def monotonic_ns(self):
        return self.now_ns

    def spend(self, gap_ms, cpu_ms=0):
        self.now_ns += gap_ms * MS
        self.cpu_ns += cpu_ms * MS
        return self.load

    def tick(self, gap_ms=50, cpu_ms=0, times=1, link_ms=0):
        for _ in range(times):
            self.spend(gap_ms, cpu_ms).on_tick(self.now_ns, link_ms * MS)
        return self.load


@pytest.mark.parametrize(("gap_ms", "is_busy"), [(114, False), (115, True)])
def test_lag_makes_a_node_busy_for_three_seconds(gap_ms, is_busy):
    process = Process()
    assert process.tick(gap_ms).is_busy == process.tick(times=59).is_busy == is_busy
    assert not process.tick().is_busy


def test_a_long_stall_counts_like_a_short_one():
    process = Process()
    process.tick(60_000)
    assert not process.tick(times=72).is_busy


@pytest.mark.parametrize("is_own", [False, True])
def test_the_target_follows_the_links_but_never_rises_under_load(is_own):
    process = Process()
    assert process.tick(link_ms=40).target_ns == 140 * MS
    if is_own:
        process.load.note_backlog()
    else:
        process.load.busy_peers = ["n2"]
    assert [process.tick(link_ms=link_ms).target_ns for link_ms in (90, 10)] == [140 * MS, 110 * MS]


@pytest.mark.parametrize(
    ("gap_ms", "cpu_ms", "times", "is_starved"),
    [(100, 35, 17, True), (100, 36, 17, False), (100, 0, 16, False), (70, 0, 17, False), (71, 0, 17, True)],
)
def test_a_node_is_starved_if_most_ticks_are_late_without_work(gap_ms, cpu_ms, times, is_starved):
    assert Process().tick(gap_ms, cpu_ms, times).is_starved == is_starved


def test_cpu_time_of_the_latest_stall_distinguishes_a_freeze_from_a_slow_command():
    process = Process()
    for cpu_ms, was_frozen in ((50, False), (49, True), (1000, False)):
        assert process.spend(1000, cpu_ms).was_frozen() == was_frozen
        assert process.tick(0).was_frozen() == process.tick(250).was_frozen() == was_frozen


def test_input_may_be_old_until_the_second_tick_after_a_stall():
    process = Process()
    assert process.tick().read_delay_ns() == 0
    assert process.spend(800).read_delay_ns() == 750 * MS
    assert [process.tick(0).read_delay_ns(), process.tick().read_delay_ns()] == [700 * MS, 0]


def test_only_a_busy_node_with_a_shedding_queue_sheds_connections():
    process = Process()
    load = process.load
    load.note_shedding(process.now_ns + MS)
    load.note_shedding(0)
    assert not load.is_shedding()
    load.note_backlog()
    assert load.is_shedding()
    load.note_shed()
    assert not process.spend(1).is_shedding()
    assert load._shed.value == 1


@pytest.mark.parametrize("excess", [0, 1])
def test_bottlenecks_are_remembered_for_a_minute(excess):
    process = Process()
    process.faults += 500 + excess
    process.tick(550).note_queueing(500 * MS + excess)
    load = process.spend(59_999)
    assert list(load.bottlenecks()) == ["cold_disk", "overload"] * excess
    assert not process.spend(1).bottlenecks()
    assert load._major_faults.value == 500 + excess
    assert [load._lag_seconds.sum, load._queue_seconds.sum] == pytest.approx([0.5, 0.5])


def test_a_key_in_a_finding_is_short_and_printable():
    assert describe_key(b"a/b", b"{q}:\x1b" + b"x" * 200) == f"key {{q}}:%1B{'x' * 95} in bucket a%2Fb"
