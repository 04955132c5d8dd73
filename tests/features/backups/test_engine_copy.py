"""Checkpoints of an engine other than the log."""

from __future__ import annotations

import asyncio
import base64
import json
import os
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path

import pytest

from docs.example.sadik_example.engine import SqliteEngine
from sadik.env.files import SystemFiles
from sadik.errors import StorageError, Unavailable
from sadik.features.backups.checkpoints import LEASE_S, Checkpoints, NodeLog
from sadik.node.throttle import Throttle
from sadik.sim.runtime.outside import SeededEntropy
from sadik.storage import EngineSetup, LogEngine
from sadik.testing.suites.engine_calls import digest, walk
from tests.api.resp_node import World, running


def run(directory: Path, test: Callable[[World, Checkpoints, SqliteEngine], Awaitable[None]]) -> None:
    async def main() -> None:
        (directory / "CHECKPOINTS/of-a-dead-process").mkdir(parents=True)
        async with running() as world:
            with closing(SqliteEngine.open_for(EngineSetup("sqlite", f"{directory}/sqlite"))) as engine:
                engine.put_many([(digest(number), b"n", b"old") for number in range(1000)], 1)
                service = Checkpoints(
                    str(directory),
                    {"log": NodeLog(engine, world.node.sync)},
                    identity=world.node.identity,
                    files=SystemFiles(),
                    clock=world.clock,
                    entropy=SeededEntropy(1),
                    worker=world.worker,
                    throttle=Throttle(world.node.throttle_controller),
                )
                await test(world, service, engine)
                assert engine.change_watchers == []
                for _ in range(20):
                    await asyncio.sleep(0)
                assert os.listdir(directory / "CHECKPOINTS") == []
                service.stop()

    asyncio.run(main())


def test_copy_is_a_log_with_the_state_at_the_start_of_the_checkpoint(tmp_path: Path) -> None:
    async def test(world: World, service: Checkpoints, engine: SqliteEngine) -> None:
        before = walk(engine)
        held = await service.begin("log")
        assert (held["pending"], held["files"]) == (True, [])
        engine.put_many([(digest(number), b"n", b"new") for number in range(500, 1500)], 1)
        while held["pending"]:
            held = await service.wait(held["checkpoint"])
        (tmp_path / "copy/log").mkdir(parents=True)
        for name, data in held["contents"].items():
            (tmp_path / "copy" / name).write_bytes(base64.b64decode(data))
        for file in held["files"]:
            (tmp_path / "copy" / file["name"]).write_bytes(
                await service.read(held["checkpoint"], file["name"], 0)
            )
        service.release(held["checkpoint"])
        assert json.loads((tmp_path / "copy/BIRTH").read_text())["engine"] == "log"
        with closing(LogEngine.open(tmp_path / "copy/log")) as copy:
            assert (walk(copy), copy.damages) == (before, [])

    run(tmp_path / "data", test)


def test_abandoned_copy_ends_when_its_lease_expires(tmp_path: Path) -> None:
    async def test(world: World, service: Checkpoints, engine: SqliteEngine) -> None:
        name = (await service.begin("log"))["checkpoint"]
        world.clock.now_ms += int(LEASE_S * 1000) + 1
        service._release_idle()
        with pytest.raises(Unavailable, match="lease has expired"):
            await service.wait(name)

    run(tmp_path, test)


def test_damaged_record_fails_the_copy_and_is_named(tmp_path: Path) -> None:
    async def test(world: World, service: Checkpoints, engine: SqliteEngine) -> None:
        engine.write({b"r" + digest(0): b"rotten"})
        name = (await service.begin("log"))["checkpoint"]
        with pytest.raises(StorageError, match=f"cannot be backed up: cannot read record {digest(0).hex()}"):
            await service.wait(name)

    run(tmp_path, test)


def test_unexpected_engine_error_fails_the_copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def step(self: object) -> int:
        raise RuntimeError("a bug in a plug-in")

    async def test(world: World, service: Checkpoints, engine: SqliteEngine) -> None:
        name = (await service.begin("log"))["checkpoint"]
        with pytest.raises(StorageError, match="cannot be backed up: RuntimeError: a bug in a plug-in"):
            await service.wait(name)

    monkeypatch.setattr("sadik.storage.log_copy.LogCopy.step", step)
    run(tmp_path, test)
