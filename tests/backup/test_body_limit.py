"""A restore passes a proxy that limits request bodies, as nginx does to 1 MiB by default."""

from __future__ import annotations

import pytest

from sadik.sim.runtime.loop import in_steps
from tests.api.http.socketless import send
from tests.backup.every_kind import client_of, cluster
from tests.cli.virtual import sadik
from tests.commands.nodes import done
from tests.network import ScriptedLoop

BUCKETS = {"plain": {"w": 1}, "locks": {"consistent": True}}
FIELDS = [f"field{number}" for number in range(40)]


@pytest.fixture
def step():
    with in_steps(ScriptedLoop) as step:
        yield step


def back_up(step, backup, commands):
    with cluster(step, 1, 1) as old:
        for bucket, properties in BUCKETS.items():
            assert step(send(old, "n1", "PATCH", f"/v1/buckets/{bucket}", properties)).status == 200
            step(done(step(client_of(old, "n1", bucket)), commands))
        assert sadik(step, old, "backup", backup).code == 0


def replies(step, nodes, *commands):
    return [step(step(client_of(nodes, "n1", bucket)).pipeline(commands)) for bucket in BUCKETS]


@pytest.mark.parametrize(
    ("limit", "value"), [(1 << 20, "v" * 30_000), (4096, "v" * 500)], ids=["1MiB", "4KiB"]
)
def test_packets_are_split_until_they_pass(step, tmp_path, limit, value):
    backup = str(tmp_path)
    back_up(
        step,
        backup,
        [words for name in FIELDS for words in (["SET", name, value], ["HSET", "h", name, value])],
    )
    with cluster(step, 1, 2) as new:
        assert sadik(step, new, "restore", backup, body_bytes_max=limit) == (0, "82 keys merged\n", "")
        assert replies(step, new, ["MGET", *FIELDS], ["HMGET", "h", *FIELDS]) == [[[value] * 40] * 2] * 2


def test_value_above_the_limit_is_named_and_a_later_restore_adds_it(step, tmp_path):
    backup, large = str(tmp_path), "v" * 5000
    fields = [["HSET", "h", name, large if number % 10 == 5 else "v"] for number, name in enumerate(FIELDS)]
    back_up(step, backup, [["SET", "too large", large], *fields, *(["SET", name, "v"] for name in FIELDS)])
    with cluster(step, 1, 2) as new:
        result = sadik(step, new, "restore", backup, body_bytes_max=4096)
        assert result.code == 1
        for bucket in BUCKETS:
            assert f"key 'too large' of bucket {bucket} needs 5," in result.err
        assert "a proxy's limit on request bodies; raise it (client_max_body_size in nginx)" in result.err
        assert replies(step, new, ["EXISTS", "too large", *FIELDS]) == [[40]] * 2
        assert sadik(step, new, "restore", backup).code == 0
        assert replies(step, new, ["STRLEN", "too large"], ["HLEN", "h"]) == [[5000, 40]] * 2
