"""kill -9 of a real node under load: every acknowledged write is there after the restart.

Several connections keep pipelines of SET, DEL and GET in flight, each on its own keys, so the order of a
key's states is known. Occasionally all pause, and the database is flushed. Minimal segments make the node
rotate, write snapshots and compact meanwhile. The process is killed at a random moment.

After the restart each key must be in the state of its last acknowledged write, or of a later write that was
in flight. Nothing may be unreadable or reported as corrupt. A process crash loses nothing that was handed to
the operating system, so this holds for the sync mode ``interval`` as well as for ``always``.
"""

from __future__ import annotations

import json
import os
import random
import selectors
import socket
import time
import urllib.request
from dataclasses import dataclass, field

import pytest

from tests.system.cluster_harness import ClusterNode, encode, read_reply
from tests.system.conftest import NodeStarter

pytestmark = pytest.mark.deep

CONNECTIONS = 6
KEYS_EACH = 150
DEPTH = 32
SMALL = (
    *("--segment-bytes-max", str(1 << 20), "--value-bytes-max", "65536", "--set-bytes-max", str(256 << 10)),
    *("--compaction-bytes-per-second", str(1 << 30), "--sync-interval-ms", "50"),
)

State = bytes | None


@dataclass
class Key:
    """States of one key since the last restart, in order, and which of them was acknowledged last."""

    states: list[State]
    acknowledged: int = 0


@dataclass
class Load:
    """The clients' requests to a node, from its start until it is killed."""

    rng: random.Random
    keys: dict[bytes, Key] = field(default_factory=dict)
    written: int = 0
    acknowledged: int = 0
    flushes: int = 0

    def __post_init__(self) -> None:
        self.keys = {
            b"%d:%d" % (owner, number): Key([None])
            for owner in range(CONNECTIONS)
            for number in range(KEYS_EACH)
        }

    def run(self, node: ClusterNode, duration_s: float) -> None:
        """Send load to the node, and kill it with requests in flight after ``duration_s``."""
        connections = [_Connection(self, owner, node.connect()) for owner in range(CONNECTIONS)]
        selector = selectors.DefaultSelector()
        for connection in connections:
            connection.socket.setblocking(False)
            selector.register(connection.socket, selectors.EVENT_READ, connection)
            connection.send()
        end = time.monotonic() + duration_s
        flush_at = time.monotonic() + self.rng.uniform(0.3, 1.5) * duration_s
        pausing = flushed = False
        while (now := time.monotonic()) < end:
            if now > flush_at:
                # All connections drain before and after the flush, because there is no order between
                # connections.
                flush_at, pausing, flushed = end, True, False
            if pausing and not any(connection.waiting for connection in connections):
                if flushed:
                    pausing = False
                else:
                    self._flush(connections[0])
                    flushed = True
            for chosen, _ in selector.select(0.02):
                chosen.data.receive()
            for connection in connections:
                if not pausing and len(connection.waiting) <= DEPTH // 2:
                    connection.send()
        node.kill()
        for connection in connections:
            connection.drain()
        selector.close()

    def _flush(self, connection: _Connection) -> None:
        """Send FLUSHDB while nothing else is in flight, so the next state of every key is None."""
        for key in self.keys.values():
            key.states.append(None)
        connection.waiting.append([(name, len(key.states) - 1) for name, key in self.keys.items()])
        connection.socket.sendall(encode(b"FLUSHDB"))
        self.flushes += 1

    def check(self, node: ClusterNode) -> None:
        """Read and check every key. The values read are the initial states of the next round."""
        with node.connect() as client:
            stream = client.makefile("rb")
            names = list(self.keys)
            client.sendall(b"".join(encode(b"GET", name) for name in names) + encode(b"DBSIZE"))
            alive = 0
            for name in names:
                line = stream.readline()
                assert line[:1] == b"$", f"{name!r}: {line!r}"
                found = None if line == b"$-1\r\n" else stream.read(int(line[1:]) + 2)[:-2]
                key = self.keys[name]
                allowed = key.states[key.acknowledged :]
                assert found in allowed, (
                    f"{name!r} is {found and found[:20]!r}; of {len(key.states)} states number "
                    f"{key.acknowledged} was acknowledged: {[state and state[:20] for state in allowed[:3]]}"
                )
                alive += found is not None
                self.keys[name] = Key([found])
            assert read_reply(stream) == b":%d" % alive
        status = status_of(node)
        assert status["corrupt_records"] == 0
        assert status["quarantined_segments"] == 0


class _Connection:
    """One client: what it has sent, and the states of its keys that wait for an acknowledgement."""

    def __init__(self, load: Load, owner: int, connected: socket.socket) -> None:
        self.load = load
        self.owner = owner
        self.socket = connected
        self.waiting: list[list[tuple[bytes, int]]] = []
        self.input = b""

    def send(self) -> None:
        """Fill the pipeline up to its depth."""
        rng, load = self.load.rng, self.load
        data = []
        for _ in range(DEPTH - len(self.waiting)):
            # Some keys are written all the time and others hardly ever, so that old segments keep some live
            # records.
            name = b"%d:%d" % (self.owner, int(KEYS_EACH * rng.random() ** 4))
            states = load.keys[name].states
            kind = rng.random()
            if kind < 0.1:
                data.append(encode(b"GET", name))
                self.waiting.append([])
                continue
            if kind < 0.2:
                data.append(encode(b"DEL", name))
                states.append(None)
            else:
                load.written += 1
                value = b"%d:" % load.written + b"x" * rng.choice((0, 50, 100, 1000, 5000))
                data.append(encode(b"SET", name, value))
                states.append(value)
            self.waiting.append([(name, len(states) - 1)])
        self.socket.setblocking(True)
        self.socket.sendall(b"".join(data))
        self.socket.setblocking(False)

    def receive(self) -> bool:
        """Process the replies that have arrived. Returns False when the connection is closed."""
        try:
            data = self.socket.recv(1 << 16)
        except BlockingIOError:
            return True
        except ConnectionError:
            return False
        self.input += data
        while (end := self.input.find(b"\r\n")) >= 0:
            line = self.input[:end]
            assert not line.startswith(b"-"), line
            end += 2
            if line[:1] == b"$" and line != b"$-1":
                end += int(line[1:]) + 2
                if end > len(self.input):
                    break
            self.input = self.input[end:]
            writes = self.waiting.pop(0)
            self.load.acknowledged += bool(writes)
            for name, index in writes:
                key = self.load.keys[name]
                key.acknowledged = max(key.acknowledged, index)
        return bool(data)

    def drain(self) -> None:
        """Read the replies that the node sent before it was killed. They count as acknowledgements."""
        self.socket.setblocking(True)
        while self.receive():
            pass
        self.socket.close()


def status_of(node: ClusterNode) -> dict[str, int]:
    with urllib.request.urlopen(f"http://127.0.0.1:{node.http_port}/v1/status", timeout=10) as reply:
        found: dict[str, int] = json.load(reply)
    return found


def run_rounds(start_node: NodeStarter, mode: str, seed: int, rounds: int) -> Load:
    """Kill and restart ``rounds`` times on one directory, then stop gracefully and check once more."""
    load = Load(random.Random(seed))
    node = start_node("--sync", mode, *SMALL)
    # The first round is long enough for compaction to be running.
    load.run(node, 2)
    node.start()
    load.check(node)
    for number in range(1, rounds):
        load.run(node, load.rng.uniform(0.05, 0.6))
        node.start()
        try:
            load.check(node)
        except AssertionError as failure:
            failure.add_note(f"sync={mode}, seed {seed}, round {number}")
            raise
    assert node.stop() == 0, node.log_tail()
    node.start()
    load.check(node)
    return load


@pytest.mark.parametrize("mode", ["always", "interval"])
def test_kill_loses_nothing_acknowledged(start_node: NodeStarter, mode: str) -> None:
    """Three kills under load, during segment rotation, snapshots and compaction."""
    load = run_rounds(start_node, mode, seed=1, rounds=3)
    assert load.acknowledged > 1000


@pytest.mark.torture
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("mode", ["always", "interval"])
def test_two_hundred_kills(start_node: NodeStarter, mode: str, capsys: pytest.CaptureFixture[str]) -> None:
    """The full-size test of the durability guarantee."""
    rounds = int(os.environ.get("TEST_KILLS", "200"))
    load = run_rounds(start_node, mode, seed=2, rounds=rounds)
    with capsys.disabled():
        print(
            f"\n{mode}: {rounds} kills, {load.acknowledged} acknowledged writes, {load.flushes} flushes: "
            f"none lost"
        )
