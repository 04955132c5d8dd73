"""``sadik backup`` and ``sadik restore`` preserve every kind of record, in each kind of bucket.

Both commands run end to end, so the buckets get their properties as they do for an operator. The new cluster
must return the same reads as the old one, and must behave the same under further writes.
"""

from __future__ import annotations

import json
import random
from itertools import count
from tempfile import TemporaryDirectory

import pytest

from sadik.sim.runtime.loop import in_steps
from sadik.storage.compaction import Compactor
from tests.backup.every_kind import (
    check_restore_of_every_kind,
    client_of,
    cluster,
)
from tests.cli.virtual import sadik
from tests.commands.nodes import OK, Error, Nodes
from tests.features.keyspace.scenarios import contents, filled, set_properties
from tests.network import ScriptedLoop


@pytest.mark.sampled
@pytest.mark.parametrize(
    "seed", [*range(2), *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(2, 10))]
)
def test_every_kind_of_record_is_restored_in_each_kind_of_bucket(seed: int) -> None:
    check_restore_of_every_kind(seed)


def test_bucket_converted_between_two_checkpoints_is_backed_up_completely() -> None:
    """Its keys move to nodes that have already taken their checkpoint."""
    keys = [f"key{number}" for number in range(40)]
    with TemporaryDirectory() as directory, in_steps(ScriptedLoop) as step:
        with cluster(step, 5, 1) as old:
            client = step(client_of(old, "n1", "moved"))
            assert step(client.pipeline([["SET", key, key] for key in keys])) == [OK] * len(keys)
            posts = count(1)

            def convert(node: str, method: str, target: str) -> None:
                # All five checkpoints of hints come first.
                if method == "POST" and next(posts) == 10:
                    view = old.node("n1").members.view
                    partition = next(
                        number for number in range(16) if node not in view.preference(number, 3, 3)
                    )
                    changes = json.dumps({"together": True, "partition": partition})
                    assert not isinstance(step(client("SADIK.BUCKET", "SET", changes)), Error)

            assert sadik(step, old, "backup", directory, before=convert).code == 0
        with cluster(step, 1, 2) as new:
            assert sadik(step, new, "restore", directory).code == 0
            assert step(step(client_of(new, "n1", "moved"))("MGET", *keys)) == keys


@pytest.mark.parametrize(
    ("first", "second"),
    [({}, {"together": True}), ({}, {"consistent": True}), ({"consistent": True}, {"consistent": False})],
)
def test_backup_from_before_a_conversion_restores_lost_keys(first: dict, second: dict) -> None:
    async def lose_all_but_one_key(nodes: Nodes) -> None:
        await nodes.pass_s(1)
        for node in map(nodes.node, nodes.names):
            node.store.remove(
                [
                    record
                    for record in node.engine.scan(b"", b"\xff" * 16, 9999)
                    if b"empty" not in record.name
                ]
            )

    with TemporaryDirectory() as directory, in_steps(ScriptedLoop) as step, cluster(step, 4, 1) as nodes:
        client = step(client_of(nodes, "n1", "0"))
        step(set_properties(client, **first))
        before = step(filled(nodes))
        assert sadik(step, nodes, "backup", directory).code == 0
        step(lose_all_but_one_key(nodes))
        assert not isinstance(step(set_properties(client, **second)), Error)
        assert step(client("KEYS", "*")) == ["empty"]
        result = sadik(step, nodes, "restore", "--all", directory)
        assert (result.code, step(contents(client))) == (0, before), result.err


@pytest.mark.parametrize("end", ["stop", "kill", "power cut"])
def test_backup_of_a_node_that_has_crashed_is_intact(end: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The segment that took its last writes has no footer, and may have a torn end.

    Compaction soon rewrites it, unless a backup comes first.
    """
    monkeypatch.setattr(Compactor, "next_job", lambda self, busy: None)
    with TemporaryDirectory() as directory, in_steps(ScriptedLoop) as step, cluster(step, 1, 1) as nodes:
        for incarnation in range(3):
            writes = [["SET", f"{incarnation} {number}", "v" * 500] for number in range(20)]
            assert step(step(client_of(nodes, "n1", "0")).pipeline(writes)) == [OK] * 20
            step(stop_and_restart(nodes, end, random.Random(incarnation)))
        assert sadik(step, nodes, "backup", directory).code == 0
        ran = sadik(step, nodes, "verify", directory)
        assert (ran.code, "nothing is damaged" in ran.out) == (0, True), ran.out


async def stop_and_restart(nodes: Nodes, end: str, rng: random.Random) -> None:
    if end == "stop":
        await nodes.stop("n1")
    else:
        disk = nodes.crash("n1")
        if end == "power cut":
            disk.power_cut(rng)
    await nodes.restart("n1")
