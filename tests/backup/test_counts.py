"""The key count of a restore, like DBSIZE, includes only the keys that were restored."""

from __future__ import annotations

import json
from tempfile import TemporaryDirectory

import pytest

from sadik.cli.backup.restore_counts import RestoreCounts
from sadik.sim.runtime.loop import in_steps
from tests.backup.every_kind import client_of, cluster
from tests.cli.virtual import sadik
from tests.commands.nodes import done
from tests.network import ScriptedLoop

LIVE = [
    *(["SET", f"key{number}", "v"] for number in range(20)),
    *(["INCR", "counter"], ["HSET", "hash", "a", 1, "b", 2], ["RPUSH", "list", *"abc"]),
]
DEAD = [["SET", "deleted", "v"], ["DEL", "deleted"], ["SET", "brief", "v", "PX", 900]]
KEYS = [words[1] for words in LIVE]


@pytest.fixture
def step():
    with in_steps(ScriptedLoop) as step:
        yield step


def fill_and_back_up(step, nodes, backup):
    client = step(client_of(nodes, "n1", "0"))
    step(done(client, [*LIVE, *DEAD]))
    assert sadik(step, nodes, "backup", backup).code == 0
    step(nodes.pass_s(1))
    return client


@pytest.mark.parametrize("size", [1, 5])
def test_keys_from_before_a_flush_are_not_counted(size):
    with TemporaryDirectory() as backup, in_steps(ScriptedLoop) as step, cluster(step, size, 1) as nodes:
        client = fill_and_back_up(step, nodes, backup)
        step(done(client, [["FLUSHDB"], ["SET", "later", "v"]]))
        for options in ([], ["--all"]):
            result = sadik(step, nodes, "restore", backup, *options)
            assert (result.code, result.out, "use --all" in result.err) == (0, "0 keys merged\n", False)
            assert f"sadik --node n1:80 import {backup} --from-bucket 0\n" in result.err
            assert step(client.pipeline([["DBSIZE"], ["EXISTS", *KEYS]])) == [1, 0]


def test_keys_with_later_writes_are_counted_separately(step, tmp_path):
    with cluster(step, 5, 1) as nodes:
        client = fill_and_back_up(step, nodes, backup := str(tmp_path))
        step(done(client, [["DEL", *KEYS[:10], "hash"], ["SET", KEYS[10], "later"], ["INCR", "counter"]]))
        counts = json.loads(sadik(step, nodes, "restore", backup, "--all", "--json").out)
        assert (counts["keys"], counts["newer"]) == (len(KEYS) - 13, 13)


def test_elements_tombstones_and_expired_keys_are_not_counted_as_keys(step, tmp_path):
    with cluster(step, 3, 1) as old:
        fill_and_back_up(step, old, backup := str(tmp_path))
    with cluster(step, 4, 2) as new:
        step(new.pass_s(1))
        assert sadik(step, new, "restore", backup) == (0, f"{len(KEYS)} keys merged\n", "")
        # Expired keys count until they are removed, as in Redis.
        step(new.pass_s(3))
        assert step(step(client_of(new, "n2", "0"))("DBSIZE")) == len(KEYS)


def test_hints_and_responses_of_older_nodes_are_not_counted_as_keys():
    counts, response = RestoreCounts(), {"keys": 9, "hidden": 2, "refused": 1, "reasons": []}
    counts.add(response | {"live": 3}, is_hinted=False)
    counts.add(response | {"live": 3}, is_hinted=True)
    assert counts.summary() == "3 keys and 6 hinted writes merged"
    counts.add(response, is_hinted=False)
    assert counts.summary() == "18 records merged"
