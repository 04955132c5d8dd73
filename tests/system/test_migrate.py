"""A real Redis server sends all types to three nodes by MIGRATE, and restores their DUMP payloads."""

from __future__ import annotations

import pytest

from sadik.testing import Cluster
from tests.rdb.samples import connect, contents, fill, server

pytestmark = pytest.mark.deep


@pytest.fixture(scope="module")
def ports():
    with Cluster(3) as cluster:
        yield [int(address.rpartition(":")[2]) for address in cluster.addresses]


def roughly(found: dict) -> dict:
    """Round the expiry times. MIGRATE sends the remaining TTL, so the expiry shifts by the transfer time."""
    return {key: (kind, value, round(at_ms, -6)) for key, (kind, value, at_ms) in found.items()}


@pytest.mark.parametrize(
    ("db", "version", "count"),
    [(0, "redis-7.0", 0), (2, "redis-8", 1100), (4, "valkey-9", 0), (6, "redis-7.4", 1100)],
)
def test_all_types_migrate_move_and_go_back(ports, db, version, count, tmp_path):
    with server(version, tmp_path) as redis, connect(ports[1]) as client:
        sadik = client.execute_command
        fill(redis, version, count)
        before, without_times = contents(redis, version), contents(redis, version, with_times=False)
        assert redis("MIGRATE", "127.0.0.1", ports[0], "", db, 60_000, "KEYS", *before) == b"OK"
        sadik("SELECT", db)
        assert [sadik("MOVE", key, db + 1) for key in before] == [1] * len(before)
        assert sadik("KEYS", "*") == []
        sadik("SELECT", db + 1)
        assert roughly(contents(sadik, version, with_times=False)) == roughly(without_times)
        assert sadik("PFCOUNT", "sketch") == 3
        if version == "valkey-9":
            # Valkey rejects Redis' encoding of hash fields with a TTL.
            del before[b"fields"], before[b"wide-fields"]
        if version == "redis-8":
            # DUMP writes a stream's value of 16,378 bytes in the form of Redis 7, which Redis 8.8 refuses.
            del before[b"large-stream"]
        for key in before:
            redis("RESTORE", key, max(sadik("PEXPIRETIME", key), 0), sadik("DUMP", key), "ABSTTL")
        assert roughly(contents(redis, version)) == roughly(before)
