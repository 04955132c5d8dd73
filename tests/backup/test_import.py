"""``sadik import`` of a backup undoes later writes, deletes and flushes, and preserves each key's full
state."""

from __future__ import annotations

import json
import random
from unittest.mock import patch

import pytest

from sadik.backup import bucket_keys
from sadik.cli.output import progress
from sadik.cli.transfer import key_writer
from sadik.env.clock import SystemClock
from sadik.sim.runtime.loop import in_steps
from tests.api.http.socketless import ask, send
from tests.backup.every_kind import KINDS, apply_later_writes, client_of, cluster, contents, fill
from tests.cli.virtual import sadik
from tests.commands.nodes import done
from tests.network import ScriptedLoop


@pytest.fixture
def step():
    with in_steps(ScriptedLoop) as step:
        yield step


def run_import(step, nodes, backup, *options):
    with patch.object(SystemClock, "wall_ms", staticmethod(nodes.running["n1"].clock.wall_ms)):
        return sadik(step, nodes, "import", str(backup), "--from-bucket", *options)


async def deploy_badly(nodes, bucket, keys):
    """Change all keys that exist, and give some another type."""
    client = await client_of(nodes, "n2", bucket)
    present = await client("KEYS", "*")
    await apply_later_writes(nodes, bucket, present)
    await done(client, [["EXPIRE", key, 500] for key in present[::2]])
    for key in (*present[::5], "page"):
        await done(client, [["DEL", key], ["SADD", key, "wrong"]])


@pytest.mark.parametrize(
    ("bucket", "size"),
    [
        ("slots", 5),
        ("exact", 3),
        *(pytest.param(name, 4, marks=pytest.mark.torture) for name in KINDS),
    ],
)
def test_import_undoes_a_bad_deployment_or_a_flush_for_every_kind_of_record(step, tmp_path, bucket, size):
    with cluster(step, size, size) as nodes:
        keys = step(fill(nodes, random.Random(size), bucket, has_large=True))
        client = step(client_of(nodes, "n1", bucket))
        extras = [["HSET", "fields", "a", 1, "b", 2], ["HEXPIRE", "fields", 900, "FIELDS", 1, "a"]]
        step(done(client, [*extras, ["PERSIST", "fields"], ["SET", "lasting", 1], ["PERSIST", "lasting"]]))
        step(done(client, [["RPUSH", "long", *range(1100)]]))
        keys += ["fields", "lasting", "long"]

        def read():
            times = step(client("HPEXPIRETIME", "fields", "FIELDS", 2, "a", "b"))
            return step(contents(nodes, "n3", bucket, keys)) | {"times": times}

        step(nodes.pass_s(0.01))
        before = read()
        assert sadik(step, nodes, "backup", str(tmp_path)).code == 0
        for mistake in (deploy_badly(nodes, bucket, keys), client("FLUSHDB")):
            step(mistake)
            result = run_import(step, nodes, tmp_path, bucket)
            assert (result.code, result.out) == (0, f"{len(before['KEYS'])} keys written\n"), result.err
            assert read() == before


def test_import_with_a_pattern_a_target_bucket_and_a_dry_run(step, tmp_path):
    with cluster(step, 1, 1) as nodes:
        client, copy = (step(client_of(nodes, "n1", name)) for name in ("carts", "copy"))
        writes = [["SET", key, "old"] for key in ("ann:1", "ann:2", "bob:1")]
        step(done(client, [*writes, ["SET", "ann:brief", 1, "PX", 800]]))
        assert sadik(step, nodes, "backup", str(tmp_path)).code == 0
        step(done(client, [["MSET", "ann:1", "new", "bob:1", "new", "ann:3", "new"]]))
        step(nodes.pass_s(1))
        with patch.object(progress, "LINE_INTERVAL_NS", 0):
            result = run_import(step, nodes, tmp_path, "carts", "--match", "ann:*", "--dry-run")
        assert result.out.startswith("2 keys would be written, such as ann:")
        assert ("checking: " in result.err, "1 key had expired" in result.err) == (True, True)
        assert run_import(step, nodes, tmp_path, "carts", "--match", "ann:*", "--bucket", "copy").code == 0
        assert (sorted(step(copy("KEYS", "*"))), step(client("GET", "ann:1"))) == (["ann:1", "ann:2"], "new")
        assert (
            json.loads(run_import(step, nodes, tmp_path, "carts", "--match", "ann:*", "--json").out)["keys"]
            == 2
        )
        assert step(client("MGET", "ann:1", "ann:3", "bob:1")) == ["old", "new", "new"]
        assert "has no such key" in run_import(step, nodes, tmp_path, "carts", "--match", "eve").err
        for words, cause in (
            ([tmp_path], "needs --from-bucket; available: carts"),
            ([tmp_path, "--from-bucket", "cart"], "has no bucket cart; available: carts"),
            ([tmp_path / "BACKUP", "--match", "a"], "apply only to a backup"),
        ):
            result = sadik(step, nodes, "import", *map(str, words))
            assert (result.code, cause in result.err) == (2, True)


@pytest.mark.parametrize("is_converting", [False, True])
def test_divergent_replicas_and_hints_are_merged(step, tmp_path, is_converting):
    """One replica has missed a flush and a delete, and some writes exist only as hints."""
    backup, keys = tmp_path / "backup", [f"key{number}" for number in range(40)]
    with cluster(step, 5, 1) as nodes:
        client = step(client_of(nodes, "n1", "b"))
        step(done(client, [["SET", f"flushed{number}", 1] for number in range(10)]))
        if is_converting:
            assert step(send(nodes, "n1", "PATCH", "/v1/buckets/b", {"tags": True})).status == 200
        assert sadik(step, nodes, "backup", str(tmp_path / "first")).code == 0
        step(done(client, [["FLUSHDB"], *(["SADD", key, "a", "b"] for key in keys)]))
        assert sadik(step, nodes, "backup", str(tmp_path / "second")).code == 0
        step(nodes.kill("n4", "n5"))
        step(nodes.pass_s(2))
        changes = [["SADD", key, "c"] for key in keys] + [["SREM", key, "a"] for key in keys]
        step(done(client, [*changes, ["DEL", *keys[:5]], *(["SET", f"new{key}", 1] for key in keys)]))
        assert sadik(step, nodes, "backup", str(backup), "--partial").code == 0
    # The backup keeps the hints of the live nodes, and gets data from before the flush or the changes.
    for name, source in zip(("n1", "n2", "n3"), ("first", "second", "second"), strict=True):
        (backup / name / "log").rename(tmp_path / name)
        (tmp_path / source / name / "log").rename(backup / name / "log")
    record = json.loads((backup / "BACKUP").read_text())
    for name in ("n4", "n5"):
        (tmp_path / "second" / name).rename(backup / name)
        record["nodes"].append({**record["nodes"][0], "node": name, "directory": name})
    (backup / "BACKUP").write_text(json.dumps(record))
    with cluster(step, 1, 2) as restored:
        assert sadik(step, restored, "restore", str(backup)).code == 0
        assert run_import(step, restored, backup, "b", "--bucket", "copy").code == 0
        merged, copy = (
            step(ask(restored, "n1", "GET", f"/v1/lines/{bucket}")).body for bucket in ("b", "copy")
        )
    assert sorted(copy.replace(b'"copy"', b'"b"').splitlines()) == sorted(merged.splitlines())
    assert (b"flushed" in copy, b"newkey" in copy, b'["b","c"]' in copy) == (False, True, True)


def test_import_recreates_bucket_properties_and_a_damaged_backup_needs_force(step, tmp_path):
    with cluster(step, 1, 1) as nodes:
        client = step(client_of(nodes, "n1", "locks"))
        assert step(send(nodes, "n1", "PATCH", "/v1/buckets/locks", {"consistent": True})).status == 200
        step(done(client, [["SET", "lock", "held"]]))
        step(done(step(client_of(nodes, "n1", "0")), [["SET", "other", "to be damaged"]]))
        assert sadik(step, nodes, "backup", str(tmp_path)).code == 0
        step(client("FLUSHDB"))
        assert step(ask(nodes, "n1", "DELETE", "/v1/buckets/locks")).status == 204
        for path in tmp_path.rglob("*.segment"):
            path.write_bytes(path.read_bytes().replace(b"to be damaged", b"it is damaged"))
        result = run_import(step, nodes, tmp_path, "locks")
        assert (result.code, "nothing was written" in result.err, step(client("DBSIZE"))) == (1, True, 0)
        assert run_import(step, nodes, tmp_path, "locks", "--force")[:2] == (1, "1 key written\n")
        assert step(client("GET", "lock")) == "held"
        assert step(ask(nodes, "n1", "GET", "/v1/buckets/locks")).json()["consistent"]


def test_patterns_are_combined_and_dropped_siblings_are_reported(step, tmp_path):
    with cluster(step, 3, 1) as nodes:
        step(fill(nodes, random.Random(1), "plain", has_large=False))
        assert step(send(nodes, "n1", "PATCH", "/v1/buckets/strong", {"consistent": True})).status == 200
        assert sadik(step, nodes, "backup", str(tmp_path)).code == 0
        options = ("plain", "--bucket", "strong", "--match", "page", "--match", "*stream")
        for extra_options in (["--dry-run"], []):
            result = run_import(step, nodes, tmp_path, *options, *extra_options)
            assert (result.code, result.out.split()[:2]) == (0, ["2", "keys"])
            assert "1 sibling left out, because a strongly consistent bucket" in result.err


def test_a_dry_run_warns_of_memory_and_quotas(step, tmp_path):
    with cluster(step, 1, 1) as nodes:
        client = step(client_of(nodes, "n1", "b"))
        step(done(client, [["HSET", "h", number, "x" * 1000] for number in range(100)]))
        assert sadik(step, nodes, "backup", str(tmp_path)).code == 0
        assert run_import(step, nodes, tmp_path, "b", "--dry-run").err == ""
        assert step(send(nodes, "n1", "PATCH", "/v1/buckets/c", {"bytes_max": 50_000})).status == 200
        result = run_import(step, nodes, tmp_path, "b", "--dry-run", "--bucket", "c")
        assert "if all keys are new, bucket c would hold about 1" in result.err


@pytest.mark.parametrize("kept_bytes", [1 << 20, 500])
def test_lists_and_streams_are_sent_in_their_order(step, tmp_path, kept_bytes):
    sent = []

    def record(remote, bucket, lines):
        sent.extend(map(json.loads, lines))

    with cluster(step, 1, 1) as nodes:
        client = step(client_of(nodes, "n1", "b"))
        step(done(client, [["RPUSH", "l", *range(1500)], *(["XADD", "s", "*", "n", n] for n in range(1500))]))
        assert sadik(step, nodes, "backup", str(tmp_path)).code == 0
        with (
            patch.object(key_writer, "post_lines", record),
            patch.object(bucket_keys, "_SORTED_BYTES_MAX", kept_bytes),
        ):
            assert run_import(step, nodes, tmp_path, "b").code == 0
    for kind in ("list", "stream"):
        positions = [position for line in sent for position in line.get(kind, ())]
        assert len(positions) >= 1500
        assert positions == sorted(set(positions))
