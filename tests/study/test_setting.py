"""A setting refuses invalid values, gives compared runs the same requests, and can run in another Python."""

from __future__ import annotations

import sys
from dataclasses import replace

import pytest

from sadik.errors import InvalidRequest
from sadik.sim.testbed import Testbed
from sadik.study.setting import Setting, on_cluster, run_setting

SHORT = Setting(seconds=0.5, keys=10, clients=5, per_s=100)


@pytest.mark.parametrize(
    ("given", "complaint"),
    [
        ({"r": 4}, "r must be a number up to n=3 or local or each, not 4"),
        ({"w": 0}, "w must be a number up to"),
        ({"nodes": 2.5}, "nodes must be a whole number from 1 to 250, not 2.5"),
        ({"per_s": float("nan")}, "per_s must be a number"),
        ({"sites": 4}, "4 sites need at least 4 nodes, not 3"),
        ({"link": "5ms"}, "link must be a mean time of 0 to 60,000 ms or a distribution, not '5ms'"),
        ({"sync": "sometimes"}, "sync must be one of"),
        ({"shape": {"speed": 1}}, "unknown cluster option 'speed'"),
        ({"workload": "g"}, "unsupported YCSB workload 'g'"),
        ({"partitions": 100}, "partitions must be a power of two, not 100"),
        ({"placement": "circle"}, "balanced, copysets"),
        ({"vnodes": 0}, "vnodes must be a whole number from 1 to 1,024, not 0"),
        ({"bandwidth": 0}, "bandwidth must be a number of Mbit/s above 0, not 0"),
        ({"loss": 5}, "loss must be a fraction from 0 to 0.5, such as 0.01, not 5"),
        ({"leaves": 3}, "leaves must be less than nodes=3, not 3"),
        ({"joins": 248}, "nodes plus joins must be at most 250"),
    ],
)
def test_invalid_value_is_refused_with_its_name(given, complaint):
    with pytest.raises(InvalidRequest, match=complaint):
        Setting(**given)


def test_other_links_and_quorums_get_the_same_requests():
    runs = [run_setting("1", (setting, "")) for setting in (SHORT, replace(SHORT, link=20, r=3, w=1))]
    baseline, changed = (sorted(sample.due_s for sample in run.load.reads.samples) for run in runs)
    assert len(baseline) > 10
    assert baseline == pytest.approx(changed, abs=1e-6)


@pytest.mark.parametrize(
    ("given", "partitions", "placement"),
    [
        ({"partitions": 8, "placement": "balanced", "vnodes": 4}, 8, "balanced"),
        ({"vnodes": 4}, 64, "tokens with 4 vnodes"),
        ({"placement": "copysets"}, 64, "copysets with 3 vnodes"),
    ],
)
def test_the_cluster_has_the_layout_of_its_setting(given, partitions, placement):
    async def scenario(bed: Testbed) -> tuple[int, str]:
        layout = bed.nodes[-1].node.members.state.layout
        return len(layout.assignment), str(layout.placement)

    assert on_cluster(replace(SHORT, **given), scenario, "1") == (partitions, placement)


def test_nodes_join_and_leave_while_the_same_nodes_get_the_same_requests():
    layouts = []

    async def record_layouts(bed: Testbed) -> None:
        for _ in range(2):
            await bed.sleep(0.1)
            layouts.append(list(bed.nodes[0].node.members.state.layout.names))
            await bed.sleep(1.5)

    usual = replace(SHORT, seconds=2, keys=300, value_bytes=5000, per_s=10, partitions=8)
    still, moved = (
        run_setting("1", (setting, ""))
        for setting in (usual, replace(usual, joins=2, leaves=1, faults=record_layouts))
    )
    assert layouts == [["n1", "n2", "n3"], ["n1", "n2", "n4", "n5"]]
    assert moved.sent_bytes - still.sent_bytes > 300 * 5000, "the copies of n3 have moved"
    assert moved.load.reads.failed == moved.load.writes.failed == moved.load.reads.stale == 0
    without_changes, with_changes = (
        sorted((round(sample.due_s, 6), sample.node) for sample in run.load.reads.samples)
        for run in (still, moved)
    )
    assert without_changes == with_changes


def test_a_plan_that_the_cluster_refuses_ends_the_run():
    async def kill(bed: Testbed) -> None:
        for node in bed.nodes[1:3]:
            node.kill()

    with pytest.raises(
        InvalidRequest, match="layout change \\(joins=1 leaves=0\\) failed: 1 of 3 nodes agree"
    ):
        run_setting("1", (replace(SHORT, joins=1, faults=kill), ""))


def test_older_version_that_lacks_a_field_is_refused(tmp_path):
    python = tmp_path / "python"
    older = "import sys, sadik.study.setting as it; del it.Setting.__dataclass_fields__['loss']"
    python.write_text(
        f"#!{sys.executable}\n{older}\nsys.argv = sys.argv[sys.argv.index('-c') + 1 :]\nexec(sys.argv[0])\n"
    )
    python.chmod(0o755)
    with pytest.raises(InvalidRequest, match="its settings have no loss"):
        run_setting("1", (replace(SHORT, python=str(python), loss=0.01), ""))


def test_same_version_in_another_process_gives_the_same_run():
    assert run_setting("1", (replace(SHORT, python=sys.executable), "")) == run_setting("1", (SHORT, ""))


def test_a_python_that_is_not_there_is_named(tmp_path):
    with pytest.raises(InvalidRequest, match="python: No such file"):
        run_setting("1", (replace(SHORT, python=str(tmp_path / "python")), ""))
