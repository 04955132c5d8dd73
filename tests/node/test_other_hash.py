"""Simulated clusters whose hash is not BLAKE3 behave like any other cluster."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from itertools import repeat

import pytest

from sadik.client.routes import Routes
from sadik.kernels import digest
from sadik.node import identity as births
from sadik.sim.profiles.run import run_seed
from sadik.sim.scenarios.scenario import parse
from sadik.sim.scenarios.stage import play
from tests.api.conftest import redis as redis
from tests.api.resp_harness import REDIS_SERVER
from tests.backup.every_kind import check_restore_of_every_kind
from tests.commands.nodes import OK, Nodes, serving
from tests.commands.walk import differences
from tests.node.cluster import run


@pytest.fixture
def hashes(monkeypatch):
    """Call it with the hashes of the clusters that the test will create."""

    def choose(names: Iterator[str]) -> None:
        birth, new_record = Nodes._birth, births.new_record

        def founding(nodes, *arguments):
            if nodes._founder is None:
                name = next(names)
                monkeypatch.setattr(births, "new_record", lambda **fields: new_record(**fields, hash=name))
            return birth(nodes, *arguments)

        monkeypatch.setattr(Nodes, "_birth", founding)

    return choose


def sha256(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()[:16]


async def plain_client(nodes: Nodes, bucket: str = "b"):
    client = nodes.caller("n1")
    assert await client("SADIK.USE", bucket) == OK
    return client


def test_records_are_stored_under_digests_of_the_hash(hashes):
    """``SET`` and ``HSET`` run in kernels, and ``APPEND`` and ``RPUSH`` in handlers."""
    hashes(repeat("sha256"))

    async def scenario():
        async with serving(3, "plain") as nodes:
            client = await plain_client(nodes)
            for words in (
                ["SET", "s", "v"],
                ["APPEND", "a", "v"],
                ["HSET", "h", "f", "v"],
                ["RPUSH", "l", "v"],
            ):
                await client(*words)
            await nodes.pass_s(0.01)
            return nodes.node("n2").engine.scan(b"", b"\xff" * 16, 100, 1 << 20)

    records = run(scenario())
    assert len(records) == 6
    for record in records:
        key = record.name[:5]
        assert record.digest == (
            sha256(key) if record.name == key else sha256(key)[:8] + sha256(record.name)[:8]
        )


def test_anti_entropy_repairs_keys_and_elements(hashes):
    hashes(repeat("sha256"))

    async def scenario():
        async with serving(3, "plain") as nodes:
            client = await plain_client(nodes)
            await nodes.cut_off("n3")
            assert await client.run("alone", [["SET", "s", "v"], ["SADD", "c", "x", "y"]]) == [OK, 2]
            await nodes.heal_behind("n3")
            assert nodes.local_replica("n3") != nodes.local_replica("n1")
            await nodes.repair("n3")
            assert nodes.local_replica("n3") == nodes.local_replica("n1")

    run(scenario())


@pytest.mark.parametrize("properties", ["{}", '{"tags": true}', '{"slots": true}'])
def test_client_finds_the_replicas_of_a_key(hashes, properties):
    hashes(repeat("sha256"))

    async def scenario():
        async with serving(5, "plain") as nodes:
            client = await plain_client(nodes)
            await client("SADIK.BUCKET", "SET", properties)
            routes = Routes.decode((await client("SADIK.LAYOUT")).encode("latin-1"))
            for key in [*(b"k%d" % n for n in range(30)), *(b"{%d}k" % n for n in range(30))]:
                found = routes.primaries_of(b"b", key, digest.address_digest(b"b", key))
                assert [routes.nodes[number].node for number in found] == nodes.preference(key, b"b")[:3]

    run(scenario())


@pytest.mark.skipif(REDIS_SERVER is None, reason="redis-server is not installed")
@pytest.mark.parametrize("way", ["alone", "multi"])
@pytest.mark.parametrize("bucket", ["plain", "exact"])
def test_random_commands_get_the_replies_of_redis(hashes, redis, bucket, way):
    hashes(repeat("sha256"))
    assert differences(redis, 5, "behind", bucket, way, 1) == []


@pytest.mark.deep
@pytest.mark.parametrize(("old", "new"), [("blake3", "sha256"), ("sha256", "blake3")])
def test_backup_is_restored_into_a_cluster_with_another_hash(hashes, old, new):
    names = iter([old, new])
    hashes(names)
    check_restore_of_every_kind(int(old == "blake3"))
    assert list(names) == []


@pytest.mark.parametrize("profile", ["default", "updates", pytest.param("exact", marks=pytest.mark.deep)])
def test_simulation_finds_no_violation(profile):
    result = run_seed(1, profile, hash="sha256")
    assert result.violations == []
    assert result.hash != run_seed(1, profile).hash


def test_scenario_names_the_keys_whose_digests_its_messages_carry():
    text = "cluster A B C hash=sha256\nalice@A> SET cart milk\nalice@A> GET cart\n"
    reads = [line for lines in play(parse(text)) for line in lines if "READS" in line]
    assert reads
    assert all("cart" in line for line in reads if "reply" not in line), reads
