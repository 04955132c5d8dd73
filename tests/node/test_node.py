"""Node shutdown closes everything despite failures, and reports them. Startup reports or repairs damage."""

from __future__ import annotations

import asyncio
import errno
import random
from functools import partial

import pytest

from sadik.errors import CorruptRecord, StorageFailed, WrongFormat
from sadik.sim.runtime.files import Fault, SimFiles
from sadik.sim.runtime.outside import EPOCH_MS
from tests.api.resp_node import DIRECTORY, HandWorker, configuration, start_world
from tests.clocks import HandClock
from tests.node.cluster import Cluster, run


def test_earlier_fsync_failure_is_reported_at_shutdown() -> None:
    """Regression: a node whose fsync had failed earlier closed silently, and exited with code 0, "stopped
    cleanly", although acknowledged writes were not durable. Now the sync service raises when it stops, and
    the node still closes everything and releases its lock."""

    async def scenario() -> None:
        files, clock = SimFiles(), HandClock(EPOCH_MS)

        async def run_node(seed: int, *, fails: bool) -> None:
            world = await start_world(
                configuration(), files=files, clock=clock, worker=HandWorker(), seed=seed
            )
            client = world.connect()
            await client.call(b"SET", b"k", b"v")
            if fails:
                files.inject(Fault("sync", errno.EIO))
                world.node.sync.sync_soon()
                await world.settle()
            await world.server.stop(0)
            await world.node.close()

        with pytest.raises(StorageFailed, match="sync failed"):
            await run_node(1, fails=True)
        await run_node(2, fails=False)

    asyncio.run(scenario())


def test_node_shuts_down_completely_despite_a_failed_fsync_of_hints() -> None:
    """Regression: the shutdown stopped at the first component that failed. A failed fsync of hints left the
    data's sync running on a closed engine, once a second until the process exited. Now every component is
    stopped, and the failure is raised afterwards."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await cluster.kill("n3")
            assert (await cluster.set("n1", b"k", b"v")).ok
            disk = cluster.running["n1"].disk
            disk.inject(Fault("sync", errno.EIO, path="*/hints/*"))
            with pytest.raises(StorageFailed, match="sync failed"):
                await cluster.stop("n1")
            disk.clear_faults()
            disk.power_cut(random.Random(1), keep="none")
            await cluster.pass_s(3.0)
            assert not cluster.failures
            await cluster.restart("n1", files=disk)
            assert cluster.values("n1", b"k") == [b"v"]

    run(scenario())


def test_error_for_a_damaged_system_value_names_the_directory_and_the_remedy() -> None:
    """Regression: the error said only "node metadata is unreadable", without the location or how to recover.
    Now the node adds both, and releases the directory, so that a second start gets the same error."""

    async def scenario() -> None:
        files, clock = SimFiles(), HandClock(EPOCH_MS)
        start_node = partial(start_world, files=files, clock=clock, worker=HandWorker(), seed=1)
        world = await start_node(configuration(node_id="n7"))
        await world.server.stop(0)
        await world.node.close()
        (damaged, at) = next(
            (path, offset)
            for path in files.paths()
            if (offset := files.content(path).rfind(b"cluster:layout")) >= 0
        )
        files.flip(damaged, at + 20)
        recovered = await start_node(configuration(node_id="n7"), files=files.fork())
        await recovered.server.stop(0)
        await recovered.node.close()
        files.remove(f"{DIRECTORY}/log/MANIFEST")
        for _ in range(2):
            with pytest.raises(CorruptRecord) as caught:
                await start_node(configuration(node_id="n7"))
            assert str(caught.value).startswith(f"{DIRECTORY}: node metadata is unreadable")
            assert f"move {DIRECTORY} away and start with --node-id n7 and a seed node" in str(caught.value)

    asyncio.run(scenario())


def test_node_restores_or_reports_missing_parts_of_its_directory() -> None:
    """Regression: without its identity record or the engine's files, it started empty or refused its own
    data."""

    async def scenario() -> None:
        files, clock = SimFiles(), HandClock(EPOCH_MS)
        start_node = partial(start_world, clock=clock, worker=HandWorker(), seed=1)

        async def start(disk: SimFiles, node_id: str | None = "n7") -> None:
            world = await start_node(configuration(node_id=node_id), files=disk)
            assert world.node.identity.node_id == "n7"
            await world.server.stop(0)
            await world.node.close()

        await start(files)
        birth, log = f"{DIRECTORY}/BIRTH", f"{DIRECTORY}/log/"
        for damage in ("missing", "empty"):
            copy = files.fork()
            copy.remove(birth)
            if damage == "empty":
                copy.open(birth, create=True)
            await start(copy, None)
            assert copy.content(birth) == files.content(birth)
        copy = files.fork()
        copy.remove(log + "BIRTH")
        await start(copy)
        assert copy.exists(log + "BIRTH")
        emptied = files.fork()
        for path in emptied.paths():
            if path.startswith(log):
                emptied.remove(path)
        with pytest.raises(WrongFormat, match="log is missing or empty"):
            await start(emptied)
        other = SimFiles()
        world = await start_world(
            configuration(node_id="n8"), files=other, clock=clock, worker=HandWorker(), seed=2
        )
        await world.server.stop(0)
        await world.node.close()
        for path in other.paths():
            if path.startswith(log):
                if files.exists(path):
                    files.remove(path)
                files.open(path, create=True).write_at(other.content(path), 0)
        with pytest.raises(WrongFormat, match=r"data directory \(node 'n8'\)"):
            await start(files)

    asyncio.run(scenario())


def test_single_node_starts_again_once_its_operator_accepts_the_loss() -> None:
    """It does not start with an unverified system table, and has no peer to repair from."""

    async def scenario() -> None:
        files, clock = SimFiles(), HandClock(EPOCH_MS)
        start_node = partial(start_world, files=files, clock=clock, worker=HandWorker(), seed=1)
        world = await start_node(configuration(node_id="n7"))
        assert await world.connect().call(b"SET", b"k", b"v") == b"+OK\r\n"
        await world.server.stop(0)
        await world.node.close()
        for path in files.paths():
            if path.endswith("/log/MANIFEST"):
                files.remove(path)
            elif path.endswith("/log/0000000001.segment"):
                files.flip(path, files.content(path).rfind(b"cluster:layout") + 20)
        with pytest.raises(CorruptRecord, match="--accept-loss"):
            await start_node(configuration(node_id="n7"))
        for accept_loss in (True, False):
            world = await start_node(configuration(node_id="n7", storage={"accept_loss": accept_loss}))
            assert await world.connect().call(b"GET", b"k") == b"$1\r\nv\r\n"
            assert await world.connect().call(b"GET", b"absent") == b"$-1\r\n"
            await world.server.stop(0)
            await world.node.close()

    asyncio.run(scenario())
