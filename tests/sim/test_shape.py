"""Sizes and settings of simulated clusters."""

from __future__ import annotations

from dataclasses import fields

from sadik.config import ClusterConfig, LimitsConfig, StorageConfig
from sadik.sim.shape import Shape, shipped


def test_shipped_shape_has_the_default_intervals_of_a_real_node() -> None:
    """So measurements on it apply to what users run."""
    config = shipped().config(0)
    for part, default in ((config.peers, ClusterConfig()), (config.storage, StorageConfig())):
        for name in (field.name for field in fields(default) if field.name.endswith("interval_ms")):
            assert getattr(part, name) == getattr(default, name), name
    assert config.limits.request_timeout_ms == LimitsConfig().request_timeout_ms


def test_machines_differ_in_name_address_and_zone() -> None:
    shape = Shape(nodes=4, spares=1, zones=2)
    configs = [shape.config(number) for number in range(5)]
    assert [str(config.node_id) for config in configs] == shape.names == ["n1", "n2", "n3", "n4", "n5"]
    assert [config.zone for config in configs] == ["z0", "z1", "z0", "z1", "z0"]
    assert len({config.peer for config in configs}) == 5


def test_seeds_are_the_first_machine_or_all_others() -> None:
    shape = Shape(nodes=3)
    peers = [shape.config(number).peer for number in range(3)]
    assert [shape.config(number).seed_nodes for number in range(3)] == [(), (peers[0],), (peers[0],)]
    assert shape.config(1, everybody=True).seed_nodes == (peers[0], peers[2])


def test_there_are_no_more_replicas_than_nodes() -> None:
    assert [Shape(nodes=nodes).replicas for nodes in (1, 2, 5)] == [1, 2, 3]
