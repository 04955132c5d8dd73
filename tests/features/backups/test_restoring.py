"""Version sets restored from a backup are merged with the existing data."""

from __future__ import annotations

import pytest

from sadik.api.http.routes.services import Backups
from sadik.errors import InvalidRequest
from sadik.ids import timestamp_at
from sadik.kernels import digest, versions
from sadik.node.data.items import encode_items
from sadik.sim.runtime.files import SimFiles
from tests.api.resp_node import World
from tests.backup.scenarios import run_with_backups


def packet(*keys: tuple[bytes, int]) -> bytes:
    """Version sets of some keys, written at a time in milliseconds."""
    names = [(digest.address_name(b"0", key), at_ms) for key, at_ms in keys]
    sets = [versions.event(b"", None, 7, timestamp_at(at_ms), payload=b"restored") for _, at_ms in names]
    return encode_items(
        [(b"x" * 16, name, encoded) for (name, _), encoded in zip(names, sets, strict=True)], 3
    )


def test_restored_values_merge_with_existing_values() -> None:
    async def test(world: World, backups: Backups, files: SimFiles) -> None:
        now_ms = world.clock.wall_ms()
        await world.server.run(b"0", [[b"SET", b"newer", b"here"], [b"SET", b"older", b"here"]])
        sent = packet((b"newer", now_ms - 10_000), (b"older", now_ms + 100), (b"absent", now_ms - 10_000))
        for _ in range(2):
            result = await backups.restoring.merge(sent)
            assert result == {"keys": 3, "live": 2, "newer": 1, "hidden": 0, "refused": 0, "reasons": []}
        values = await world.server.run(b"0", [[b"MGET", b"newer", b"older", b"absent"]])
        assert values == [[b"here", b"restored", b"restored"]]
        await world.server.run(b"0", [[b"FLUSHDB"]])
        assert (await backups.restoring.merge(sent))["hidden"] == 3

    run_with_backups(test)


def test_refused_records_are_reported_with_their_reason() -> None:
    async def test(world: World, backups: Backups, files: SimFiles) -> None:
        result = await backups.restoring.merge(packet((b"k\xff", world.clock.wall_ms() + 3_600_000)))
        assert result["refused"] == 1
        assert result["reasons"][0].startswith("key 'k\\xff' of bucket '0': node ")
        assert "is ahead of that node" in result["reasons"][0]
        with pytest.raises(InvalidRequest, match="invalid batch"):
            await backups.restoring.merge(b"nonsense")

    run_with_backups(test)


@pytest.mark.parametrize(("key", "quoted"), [(b"it's", '"it\'s"'), (b"a b'", '"a b\'"')])
def test_a_refused_key_with_a_quote_is_named_exactly(key: bytes, quoted: str) -> None:
    async def test(world: World, backups: Backups, files: SimFiles) -> None:
        result = await backups.restoring.merge(packet((key, world.clock.wall_ms() + 3_600_000)))
        assert result["reasons"][0].startswith(f"key {quoted} of bucket '0': ")

    run_with_backups(test)


def test_an_invalid_version_set_in_the_clusters_own_backup_fails_only_itself() -> None:
    async def test(world: World, backups: Backups, files: SimFiles) -> None:
        now_ms = world.clock.wall_ms()
        valid = versions.event(b"", None, 7, timestamp_at(now_ms), payload=b"restored")
        sets = {b"invalid": b"nonsense", b"valid": valid}
        sent = encode_items([(b"x" * 16, digest.address_name(b"0", key), sets[key]) for key in sets], 3)
        result = await backups.restoring.merge(sent, backups.restoring._cluster_id, now_ms)
        # A single node purges tombstones at once, so each valid record of its own backup is outdated.
        assert (result["outdated"], result["refused"]) == (1, 1)

    run_with_backups(test)
