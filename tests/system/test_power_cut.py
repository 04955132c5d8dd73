"""Power cuts and process crashes of a whole node on a simulated disk: acknowledged writes must survive.

Each seed is one scenario. Clients send pipelines; fsyncs start, finish and report completion at different
moments; segments fill; compaction moves records. At some disk operation everything stops, with torn writes
and lost directory entries as POSIX allows. Then the node is reopened (which may crash as well), and every key
is read.

The states of a key are known, in the order of its client's commands. For each key the test checks:

* the state found was written, and is no older than the last one that the durability mode promised: the last
acknowledged one (``always``, or if only the process died), or the last one acknowledged before a successful
fsync began (``interval``);

* nothing is unreadable, and nothing is counted as corrupt, because a torn tail is normal after a power cut;

* a state that was read once is not lost by the next power cut, because reopening made it durable.

The disk is ``sadik.sim.runtime.files``; everything above it is the shipped code.
"""

from __future__ import annotations

import asyncio
import os
import random
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import pytest

from sadik.env.worker import Done, Work
from sadik.sim.runtime.files import CrashPoint, SimFiles
from tests.api.resp_node import Client, HandClock, HandWorker, World, command, configuration, start_world

CLIENTS = 3
KEYS_EACH = 4
INCARNATIONS = 4
STEPS = 30
REPLAY = "TEST_SEED={seed} python -m pytest tests/system/test_power_cut.py -k ordinary"

State = bytes | None


@dataclass
class Key:
    """The writes to a key since it was last read after a restart.

    Attributes:
        states: In order; None for absent.
        acknowledged: Index in ``states`` of the last acknowledged state.
        promised: Index of the last state that must survive a power cut.
        handed_over: Index of the last state that must exist because only the process crashed. A power cut
            before the next open completes resets it.
    """

    states: list[State] = field(default_factory=lambda: [None])
    acknowledged: int = 0
    promised: int = 0
    handed_over: int = 0


class ScenarioWorker(HandWorker):
    """Records which writes were acknowledged when an fsync began, and marks them durable when it ends."""

    def __init__(self, scenario: Scenario) -> None:
        super().__init__(by_hand=True)
        self.story = scenario

    def submit(self, work: Work, done: Done) -> None:
        self.story.record_replies()
        covered = {name: key.acknowledged for name, key in self.story.keys.items()}

        def run() -> None:
            work()
            # From here on the writes are durable, whether or not the completion has been reported.
            for name, index in covered.items():
                key = self.story.keys[name]
                key.promised = max(key.promised, index)

        super().submit(run, done)


@dataclass
class Sender:
    """A client, the number of replies processed, and for each command the states it wrote: (key, index)."""

    client: Client
    heard: int = 0
    sent: list[list[tuple[bytes, int]]] = field(default_factory=list)


class Scenario:
    """The scenario of one seed."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.rng = random.Random(seed)
        self.mode = self.rng.choice(("always", "interval"))
        self.files = SimFiles()
        self.clock = HandClock()
        self.keys = {b"%d:%d" % (owner, i): Key() for owner in range(CLIENTS) for i in range(KEYS_EACH)}
        self.senders: list[Sender] = []
        self.written = 0
        self.cuts = 0
        self.opened = False
        self.acknowledged = 0

    def run(self) -> None:
        for number in range(INCARNATIONS):
            asyncio.run(self.life(number))
        # The last incarnation runs without a crash, so the final check does not depend on luck.
        self.clock.now_ms += 1000
        asyncio.run(self.life(INCARNATIONS, last=True))

    async def life(self, number: int, *, last: bool = False) -> None:
        """Open the node, verify all keys, run the workload, and crash."""
        rng, files = self.rng, self.files
        failures: list[BaseException] = []
        self.opened = False

        def record_failure(_: object, context: dict[str, Any]) -> None:
            failures.append(context.get("exception") or AssertionError(str(context)))

        asyncio.get_running_loop().set_exception_handler(record_failure)
        self.clock.now_ms += rng.randrange(200)
        if not last:
            # Opening takes about twenty disk operations, so one crash in four happens during it.
            files.crash_before(len(files.trace) + rng.randrange(1, 90), taken=rng.choice((0, 1, 7, 40, 600)))
        world: World | None = None
        try:
            worker = ScenarioWorker(self)
            config = configuration(
                resp={"batch_operations_max": 16, "batch_bytes_max": 128 << 10},
                storage={"sync": self.mode, "compaction_bytes_per_second": 0},
            )
            world = await start_world(
                config,
                files=files,
                clock=self.clock,
                worker=worker,
                seed=self.seed * 100 + number,
                segment_bytes_max=rng.choice((4096, 8192)),
            )
            await self.look(world)
            await self.work(world, worker, failures)
        except CrashPoint:
            pass
        finally:
            if world is not None:
                await world.server.stop(0)
                with suppress(CrashPoint):
                    await world.node.background.stop()
        for failure in failures:
            if not isinstance(failure, CrashPoint):
                raise failure
        self.record_replies()
        self.die(clean=last)

    async def look(self, world: World) -> None:
        """Read every key and check it. The states read must be durable from now on."""
        statistics = world.node.engine.statistics()
        assert statistics.corrupt_records == 0, f"{statistics.corrupt_records} records called corrupt"
        assert statistics.quarantined_segments == 0, "a segment called damaged"
        assert world.node.engine.losses == 0, "something called lost"
        client = world.connect()
        names = list(self.keys)
        client.send(b"".join(command(b"GET", name) for name in names) + command(b"KEYS", b"*"))
        replies = await client.wait(len(names) + 1)
        if len(replies) <= len(names):
            raise CrashPoint
        alive = []
        for name, reply in zip(names, replies, strict=False):
            assert reply[:1] == b"$", f"{name!r}: {reply!r}"
            found = None if reply == b"$-1\r\n" else reply.split(b"\r\n", 1)[1][:-2]
            key = self.keys[name]
            oldest = max(key.promised, key.handed_over)
            allowed = key.states[oldest:]
            assert found in allowed, (
                f"{name!r} is {_short(found)}; of {len(key.states)} states those from {oldest} on may be: "
                f"{[_short(state) for state in allowed]}"
            )
            self.keys[name] = Key([found])
            self.opened = True
            if found is not None:
                alive.append(name)
        assert sorted(replies[-1].split(b"\r\n")[2::2]) == sorted(alive)

    async def work(self, world: World, worker: ScenarioWorker, failures: list[BaseException]) -> None:
        """Run random steps of clients, fsyncs and compaction; returns early on a crash."""
        rng = self.rng
        self.senders = [Sender(world.connect()) for _ in range(CLIENTS)]
        completions: list[Any] = []
        for _ in range(STEPS):
            match rng.randrange(10):
                case 0 | 1 | 2 | 3:
                    self.send(rng.randrange(CLIENTS))
                case 4 if worker.waiting:
                    worker.run()
                case 5 if worker.waiting:
                    completions.append(worker.work())
                case 6:
                    world.node.sync.sync_soon()
                case 7:
                    world.node.engine.maintain(rng.choice((1, 2000, 100_000)))
                case 8 if rng.random() < 0.2 and not completions:
                    await self.flush(world, worker)
                case 9:
                    self.clock.now_ms += rng.randrange(5)
            if completions and rng.random() < 0.5:
                completions.pop(0)()
            for _ in range(rng.randrange(4)):
                await asyncio.sleep(0)
            self.record_replies()
            if failures:
                raise failures[0]
        for report in completions:
            report()

    def send(self, owner: int) -> None:
        """Send a pipeline of one client on its own keys."""
        rng, sender = self.rng, self.senders[owner]
        if not sender.client.transport.reading:
            return
        data = []
        for _ in range(rng.randrange(1, 7)):
            name = b"%d:%d" % (owner, rng.randrange(KEYS_EACH))
            states = self.keys[name].states
            self.written += 1
            value = b"%d " % self.written + bytes([65 + self.written % 26]) * rng.choice((0, 10, 100, 700))
            match rng.randrange(8):
                case 0:
                    data.append(command(b"DEL", name))
                    states.append(None)
                case 1:
                    data.append(command(b"APPEND", name, value))
                    states.append((states[-1] or b"") + value)
                case 2:
                    data.append(command(b"GET", name))
                    sender.sent.append([])
                    continue
                case _:
                    data.append(command(b"SET", name, value))
                    states.append(value)
            sender.sent.append([(name, len(states) - 1)])
        sender.client.send(b"".join(data))

    async def flush(self, world: World, worker: ScenarioWorker) -> None:
        """Send FLUSHDB once no reply is pending, because only then are the next states of all keys known."""
        for _ in range(100):
            if all(sender.heard == len(sender.sent) for sender in self.senders):
                break
            if worker.waiting:
                worker.run()
            await asyncio.sleep(0)
            self.record_replies()
        else:
            return
        sender = self.senders[0]
        for key in self.keys.values():
            key.states.append(None)
        sender.client.send(command(b"FLUSHDB"))
        sender.sent.append([(name, len(key.states) - 1) for name, key in self.keys.items()])
        for _ in range(20):
            if worker.waiting:
                worker.run()
            await asyncio.sleep(0)
            self.record_replies()

    def record_replies(self) -> None:
        """Record the acknowledgements that have arrived."""
        for sender in self.senders:
            replies = sender.client.replies()
            for reply, sent in zip(replies[sender.heard :], sender.sent[sender.heard :], strict=False):
                assert not reply.startswith(b"-"), reply
                self.acknowledged += bool(sent)
                for name, index in sent:
                    key = self.keys[name]
                    key.acknowledged = max(key.acknowledged, index)
            sender.heard = len(replies)
        if self.mode == "always":
            for key in self.keys.values():
                key.promised = max(key.promised, key.acknowledged)

    def die(self, *, clean: bool) -> None:
        """End an incarnation, usually by a power cut and sometimes by a process crash."""
        self.senders = []
        if clean:
            return
        self.cuts += 1
        if self.rng.random() < 0.2:
            self.files.kill()
            if self.opened:
                for key in self.keys.values():
                    key.handed_over = key.acknowledged
        else:
            self.files.power_cut(self.rng)
            for key in self.keys.values():
                key.handed_over = 0


def _short(state: State) -> str:
    return "absent" if state is None else f"{state[:12]!r} ({len(state)} bytes)"


def run_seeds(seeds: list[int]) -> tuple[int, int]:
    """Run scenarios; returns the numbers of crashes and of acknowledged writes."""
    cuts = acknowledged = 0
    for seed in seeds:
        scenario = Scenario(seed)
        try:
            scenario.run()
        except BaseException as failure:
            replay = REPLAY.format(seed=seed)
            failure.add_note(f"seed {seed}, sync={scenario.mode}; replay: {replay}")
            raise
        cuts += scenario.cuts
        acknowledged += scenario.acknowledged
    return cuts, acknowledged


@pytest.mark.deep
def test_ordinary_seeds_keep_the_durability_guarantees() -> None:
    """A hundred scenarios; TEST_SEED selects a single one."""
    chosen = os.environ.get("TEST_SEED")
    cuts, acknowledged = run_seeds([int(chosen)] if chosen else list(range(100)))
    if not chosen:
        assert cuts == 100 * INCARNATIONS
        assert acknowledged > 2000


@pytest.mark.torture
@pytest.mark.timeout(3600)
def test_many_seeds_keep_the_durability_guarantees(capsys: pytest.CaptureFixture[str]) -> None:
    """The target is 2000 power cuts. Each scenario has several."""
    cuts, acknowledged = run_seeds(list(range(1000, 1000 + int(os.environ.get("TEST_STORIES", "2000")))))
    with capsys.disabled():
        print(f"\n{cuts} deaths, {acknowledged} acknowledged writes: none lost")
