"""Checkpoints: a point-in-time set of a node's files, pinned while they are copied and then released."""

from __future__ import annotations

import base64

import pytest

from sadik.api.http.routes.services import Backups
from sadik.errors import InvalidRequest, StorageError, StorageFailed, Unavailable
from sadik.features.backups import checkpoints
from sadik.features.backups.checkpoints import PIECE_BYTES, NodeLog
from sadik.sim.runtime.files import Fault, SimFiles
from sadik.storage.log_engine import LogEngine
from sadik.storage.memory_engine import MemoryEngine
from tests.api.resp_node import DIRECTORY, World
from tests.backup.scenarios import run_with_backups


def test_copied_checkpoint_opens_as_a_log_with_all_acknowledged_writes() -> None:
    async def test(world: World, backups: Backups, files: SimFiles) -> None:
        large = b"x" * (2 * PIECE_BYTES)
        await world.server.run(b"0", [[b"SET", b"a", b"1"], [b"SET", b"large", large]])
        held = await backups.checkpoints.begin("log")
        await world.server.run(b"0", [[b"SET", b"later", b"2"]])
        copy = SimFiles(directories=["/copy"])
        for name, data in held["contents"].items():
            if name.startswith("log/"):
                file = copy.open(f"/copy/{name.removeprefix('log/')}", create=True)
                file.write_at(base64.b64decode(data), 0)
        for info in held["files"]:
            file, offset = copy.open(f"/copy/{info['name'].removeprefix('log/')}", create=True), 0
            while piece := await backups.checkpoints.read(held["checkpoint"], info["name"], offset):
                file.write_at(piece, offset)
                offset += len(piece)
            assert offset == info["bytes"]
        engine = LogEngine.open("/copy", files=copy)
        found = {entry.name[4:]: entry.value for entry in engine.scan(b"", b"\xff" * 16, 9)}
        assert set(found) == {b"a", b"large"}
        assert large in (found[b"large"] or b"")
        engine.close()

    run_with_backups(test)


def test_files_are_released_on_request_on_lease_expiry_and_when_the_disk_fills(monkeypatch) -> None:
    async def test(world: World, backups: Backups, files: SimFiles) -> None:
        await world.server.run(b"0", [[b"SET", b"a", b"1"]])
        service, engine = backups.checkpoints, world.node.engine
        assert isinstance(engine, LogEngine)

        async def reason(name: str) -> str:
            with pytest.raises(Unavailable) as refused:
                await service.read(name, "log/0000000001.segment", 0)
            return str(refused.value)

        asked, idle, full = [(await service.begin("log"))["checkpoint"] for _ in range(3)]
        assert max(segment.holders for segment in engine._log.segments.values()) == 3
        service.release(asked)
        service.release(asked)
        assert "was released" in await reason(asked)
        world.clock.now_ms += int(checkpoints.LEASE_S * 1000) + 1
        await service.read(full, "log/0000000001.segment", 0)
        service._release_idle()
        assert "lease has expired" in await reason(idle)
        monkeypatch.setattr(files, "free_bytes", lambda directory: engine.reserve_bytes)
        service._release_idle()
        assert "nearly full" in await reason(full)
        assert max(segment.holders for segment in engine._log.segments.values()) == 0

    run_with_backups(test)


def test_unknown_part_or_file_and_memory_engine_are_refused() -> None:
    async def test(world: World, backups: Backups, files: SimFiles) -> None:
        service = backups.checkpoints
        with pytest.raises(InvalidRequest, match="available: log, hints"):
            await service.begin("logs")
        held = await service.begin("hints")
        with pytest.raises(InvalidRequest, match="no file"):
            await service.read(held["checkpoint"], f"../{DIRECTORY}/BIRTH", 0)
        service._parts = {"log": NodeLog(MemoryEngine(), world.node.sync)}
        with pytest.raises(InvalidRequest, match="use `sadik export`"):
            await service.begin("log")

    run_with_backups(test)


def test_a_failed_fsync_fails_the_backup() -> None:
    async def test(world: World, backups: Backups, files: SimFiles) -> None:
        await world.server.run(b"0", [[b"SET", b"a", b"1"]])
        files.inject(Fault("sync"))
        with pytest.raises(StorageFailed, match="cannot back up this node"):
            await backups.checkpoints.begin("log")

    run_with_backups(test)


@pytest.mark.parametrize("operation", ["open", "read"])
def test_a_file_that_cannot_be_read_is_a_storage_error(operation: str) -> None:
    async def test(world: World, backups: Backups, files: SimFiles) -> None:
        await world.server.run(b"0", [[b"SET", b"a", b"1"]])
        held = await backups.checkpoints.begin("log")
        files.inject(Fault(operation))
        with pytest.raises(StorageError, match="cannot be read"):
            await backups.checkpoints.read(held["checkpoint"], held["files"][0]["name"], 0)

    run_with_backups(test)
