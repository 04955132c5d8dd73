"""The end of a node: everything is closed, whatever fails on the way, and the failure is told."""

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


def test_failed_sync_is_told_at_the_end_although_it_was_long_ago() -> None:
    """Cause: a node whose sync had failed in the middle of its life closed without a word, and its process
    ended with code 0, "stopped cleanly", although acknowledged writes were not durable. Cure: the service of
    the syncs tells at its stop, and everything is closed and the lock given back all the same.
    """

    async def scenario() -> None:
        files, clock = SimFiles(), HandClock(EPOCH_MS)

        async def life(seed: int, *, fails: bool) -> None:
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
            await life(1, fails=True)
        await life(2, fails=False)

    asyncio.run(scenario())


def test_a_failed_sync_of_hints_ends_the_node_all_the_same() -> None:
    """Cause: the end went from part to part, and the first that failed left the rest undone: a failed sync of
    hints left the data's sync running on a closed engine, once a second for as long as the process went on.
    Cure: every part is ended, and the failure is told after that.
    """

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await cluster.kill("n3")
            assert (await cluster.set("n1", b"k", b"v")).ok
            disk = cluster.lives["n1"].disk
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


def test_a_damaged_system_value_is_told_with_its_directory_and_what_to_do() -> None:
    """Cause: "node metadata is unreadable", and no word of where, or of how the node comes back. Cure: the
    node adds both, each time anew: it gives the directory back.
    """

    async def scenario() -> None:
        files, clock = SimFiles(), HandClock(EPOCH_MS)
        life = partial(start_world, files=files, clock=clock, worker=HandWorker(), seed=1)
        world = await life(configuration(node_id="n7"))
        await world.server.stop(0)
        await world.node.close()
        (damaged, at) = next(
            (path, place)
            for path in files.paths()
            if (place := files.content(path).rfind(b"cluster:layout")) >= 0
        )
        files.flip(damaged, at + 20)
        mended = await life(configuration(node_id="n7"), files=files.fork())
        await mended.server.stop(0)
        await mended.node.close()
        files.remove(f"{DIRECTORY}/log/MANIFEST")
        for _ in range(2):
            with pytest.raises(CorruptRecord) as caught:
                await life(configuration(node_id="n7"))
            assert str(caught.value).startswith(f"{DIRECTORY}: node metadata is unreadable")
            assert f"move {DIRECTORY} away and start with --node-id n7 and a seed node" in str(caught.value)

    asyncio.run(scenario())


def test_a_node_that_misses_a_part_of_its_directory_mends_it_or_says_so() -> None:
    """Without its birth record, or without the engine's files: it began anew, or refused what was its own."""

    async def scenario() -> None:
        files, clock = SimFiles(), HandClock(EPOCH_MS)
        life = partial(start_world, clock=clock, worker=HandWorker(), seed=1)

        async def start(disk: SimFiles, node_id: str | None = "n7") -> None:
            world = await life(configuration(node_id=node_id), files=disk)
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


def test_a_lone_node_starts_again_once_its_operator_accepts_the_loss() -> None:
    """In doubt about its system table it does not start, and there is no other node to compare with."""

    async def scenario() -> None:
        files, clock = SimFiles(), HandClock(EPOCH_MS)
        life = partial(start_world, files=files, clock=clock, worker=HandWorker(), seed=1)
        world = await life(configuration(node_id="n7"))
        assert await world.connect().call(b"SET", b"k", b"v") == b"+OK\r\n"
        await world.server.stop(0)
        await world.node.close()
        for path in files.paths():
            if path.endswith("/log/MANIFEST"):
                files.remove(path)
            elif path.endswith("/log/0000000001.segment"):
                files.flip(path, files.content(path).rfind(b"cluster:layout") + 20)
        with pytest.raises(CorruptRecord, match="--accept-loss"):
            await life(configuration(node_id="n7"))
        for accept_loss in (True, False):
            world = await life(configuration(node_id="n7", storage={"accept_loss": accept_loss}))
            assert await world.connect().call(b"GET", b"k") == b"$1\r\nv\r\n"
            assert await world.connect().call(b"GET", b"absent") == b"$-1\r\n"
            await world.server.stop(0)
            await world.node.close()

    asyncio.run(scenario())
