"""What do the clients of two healthy nodes notice while the third one fails?

    python -m benchmarks.compare.failures [FAULT...] [--valkey PROGRAM] [--seconds 5]

Clients send 600 requests per second on schedule: GET, SET, INCR, HSET, LPUSH, and locks in an exact bucket.
A request is late if it fails, or ends more than 50 ms after it was due. With ``--valkey`` a Valkey Cluster of
three masters and three replicas gets the same load, and the faults that it shares. Its node timeout is 2 s.
A broken link needs network namespaces.
``peak-load`` is no fault of a node, so no request may fail. It needs redis-benchmark.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import redis
import uvloop
from redis.crc import key_slot

from benchmarks.compare.servers import HERE, wait_for
from sadik.client.replies import ErrorReply, Parser, encode
from tests.system.cluster_harness import Cluster, free_ports
from tests.system.torture.network import ISOLATED, Network, isolation

PER_S: Final = 600
PEAK_PER_S: Final = 60
"""The rate beside the peak load. The clients get too little of a core then to keep up with ``PER_S``."""
LATE_S: Final = 0.05
TIMEOUT_S: Final = 5.0
BEFORE_S, AFTER_S = 2.0, 3.0
"""The load begins this long before a fault, and ends this long after it."""
COMMANDS: Final = ("GET s#", "SET s# v", "INCR c#", "HSET h# f v", "LPUSH q# v", "SET l# v NX PX 500")
PEAK: Final = (
    ("-P 16", "SET s# " + 100 * "v"),
    ("-P 16", "GET s#"),
    ("-P 16", "INCR c#"),
    ("", "EVAL return(redis.call('INCR',KEYS[1])) 1 r#"),
    ("", "ZADD z# 1 m"),
    ("--dbnum 1", "SET l# v NX PX 1000"),
)
TIMED_OUT: Final = 124
"""The exit code of ``timeout`` for a program that has run until the end."""

Address = tuple[str, int]
Fault = Callable[[float], None]
"""Brings a fault about, and ends it after some seconds."""


class Outcome(NamedTuple):
    due_s: float
    took_s: float
    has_failed: bool


class Clients:
    """Sends each request on an idle connection, or on a new one. So no request waits for another.

    Like a cluster-aware library, it follows ``MOVED``. It retries nothing else.

    Args:
        has_slots: The servers are a Valkey Cluster. The first one is asked for the slots ten times a second.
    """

    def __init__(self, servers: list[Address], has_slots: bool) -> None:
        self._servers, self._has_slots = servers, has_slots
        self._masters: list[tuple[int, Address]] = []
        self._idle: dict[object, list[tuple[asyncio.StreamReader, asyncio.StreamWriter]]] = defaultdict(list)

    async def _call(self, server: Address, words: list[bytes], database: int = 0) -> object:
        if idle := self._idle[server, database]:
            (reader, writer), commands = idle.pop(), [words]
        else:
            reader, writer = await asyncio.open_connection(*server)
            commands = [[b"SELECT", b"%d" % database], words]
        writer.write(b"".join(map(encode, commands)))
        parser, replies = Parser(1 << 20), list[object]()
        while len(replies) < len(commands):
            if not (data := await reader.read(65536)):
                raise ConnectionResetError
            replies += parser.feed(data)
        idle.append((reader, writer))
        return replies[-1]

    async def _learn_slots(self) -> None:
        slots = await self._call(self._servers[0], [b"CLUSTER", b"SLOTS"])
        assert isinstance(slots, list)
        self._masters = sorted((last, (master[0].decode(), master[1])) for _, last, master, *_ in slots)

    async def _request(self, command: str, due_s: float, began_s: float) -> Outcome:
        words = command.replace("#", str(random.randrange(1000))).encode().split()
        server, database = random.choice(self._servers), int(b"NX" in words)
        if self._has_slots:
            server, database = next(one for last, one in self._masters if last >= key_slot(words[1])), 0
        try:
            async with asyncio.timeout(TIMEOUT_S):
                reply = await self._call(server, words, database)
                while isinstance(reply, ErrorReply) and reply.code == "MOVED":
                    host, _, port = reply.text.split()[-1].rpartition(":")
                    reply = await self._call((host, int(port)), words, database)
        except OSError:
            return Outcome(due_s, time.monotonic() - began_s - due_s, True)
        return Outcome(due_s, time.monotonic() - began_s - due_s, isinstance(reply, ErrorReply))

    async def run(self, seconds: float, per_s: int) -> list[Outcome]:
        if self._has_slots:
            await self._learn_slots()
        began_s, requests, lookups = time.monotonic(), [], []
        for number in range(int(seconds * per_s)):
            await asyncio.sleep(max(0, began_s + number / per_s - time.monotonic()))
            request = self._request(COMMANDS[number % len(COMMANDS)], number / per_s, began_s)
            requests.append(asyncio.create_task(request))
            if self._has_slots and number % (per_s // 10) == 0:
                lookups.append(asyncio.create_task(self._learn_slots()))
        await asyncio.gather(*lookups)
        return await asyncio.gather(*requests)


def send_load(servers: list[Address], has_slots: bool, seconds: float, per_s: int) -> list[Outcome]:
    return uvloop.run(Clients(servers, has_slots).run(seconds, per_s))


def observe(
    servers: list[Address], has_slots: bool, fault: Fault, seconds: float, per_s: int
) -> list[Outcome]:
    """The outcomes of the requests from before a fault until after it."""
    with ProcessPoolExecutor(1) as pool:
        load = pool.submit(send_load, servers, has_slots, BEFORE_S + seconds + AFTER_S, per_s)
        time.sleep(BEFORE_S)
        fault(seconds)
        return load.result()


def stand_still(pid: Callable[[], int], still_s: float, awake_s: float, seconds: float) -> None:
    """Stop a process again and again. The kernel does the same to a container at its quota."""
    until_s = time.monotonic() + seconds
    while time.monotonic() < until_s:
        os.kill(pid(), signal.SIGSTOP)
        time.sleep(min(still_s, seconds))
        os.kill(pid(), signal.SIGCONT)
        time.sleep(awake_s)


def peak_load(servers: list[Address], seconds: float) -> None:
    """Send as many requests as the nodes take, beside four processes that spin. Any error ends the run."""
    programs = [[sys.executable, "-c", "while True: pass"]] * 4
    for number, (options, command) in enumerate(PEAK):
        host, port = servers[number % len(servers)]
        words = f"redis-benchmark -h {host} -p {port} -c 25 -r 2000 -n 2000000000 {options} {command}"
        programs.append(words.replace("#", "__rand_int__").split())
    running = [
        subprocess.Popen(["timeout", str(seconds), *program], stdout=subprocess.DEVNULL)
        for program in programs
    ]
    if {one.wait() for one in running} != {TIMED_OUT}:
        sys.exit("a client of the peak load has ended with an error")


def pauses_of(pid: Callable[[], int]) -> dict[str, Fault]:
    return {
        "quota": partial(stand_still, pid, 0.08, 0.02),
        "stutter": partial(stand_still, pid, 0.3, 0.5),
        "freeze": partial(stand_still, pid, float("inf"), 0),
    }


class Store(NamedTuple):
    """A running cluster. ``settle`` waits until it has got over a fault."""

    servers: list[Address]
    faults: dict[str, Fault]
    settle: Callable[[], None]


@contextmanager
def sadik(directory: Path) -> Iterator[Store]:
    network, library, sign = Network(3), directory / "slow_disk.so", directory / "slow"
    source = HERE.parent / "load" / "slow_disk.c"
    subprocess.run(["cc", "-std=gnu23", "-shared", "-fPIC", "-o", library, source], check=True)
    with Cluster(directory, 3, options=["--insecure"]) as cluster:
        first, _, victim = cluster.nodes
        for number, node in enumerate(cluster.nodes):
            node.host, node.wrapper = network.host(number), network.wrapper(number)
            cluster.seed_from(node, *cluster.nodes[: node is not first])
        victim.wrapper = [*victim.wrapper, "env", f"LD_PRELOAD={library}", f"SLOW_DISK={sign}"]
        cluster.start()
        cluster.join(cluster.nodes[1:])
        first.document("PATCH", "/v1/buckets/1", {"consistent": True})

        def end(how: Callable[[], object], seconds: float) -> None:
            how()
            time.sleep(max(0, seconds - 2))
            victim.start()

        def slow_disk(seconds: float) -> None:
            sign.touch()
            time.sleep(seconds)
            sign.unlink()

        def broken_link(seconds: float) -> None:
            network.cut([(0, 2), (2, 0)])
            time.sleep(seconds)
            network.mend()

        def is_settled() -> bool:
            members = first.document("GET", "/v1/members")["members"]
            return all(member["state"] == "alive" and "passed_over" not in member for member in members)

        def settle() -> None:
            wait_for("all nodes coordinate", is_settled)
            time.sleep(3)

        faults: dict[str, Fault] = {"restart": partial(end, victim.stop), "kill": partial(end, victim.kill)}
        faults |= {"slow-disk": slow_disk} | ({"broken-link": broken_link} if network.can_split else {})
        servers = [(node.host, node.resp_port) for node in cluster.nodes]
        faults["peak-load"] = partial(peak_load, servers)
        yield Store(servers[:2], faults | pauses_of(lambda: victim.pid), settle)


@contextmanager
def valkey_cluster(
    directory: Path, program: str, count: int, replicas: int
) -> Iterator[tuple[list[int], list[int]]]:
    """Start a cluster of ``count`` processes. Gives their ports and process ids, the masters first."""
    ports, started = free_ports(2 * count), []
    with ExitStack() as stack:
        for port, bus in zip(ports[:count], ports[count:], strict=True):
            (data := directory / str(port)).mkdir()
            options = f"--port {port} --cluster-port {bus} --bind 127.0.0.1 --appendonly yes --logfile log "
            options += "--cluster-enabled yes --cluster-node-timeout 2000 --cluster-require-full-coverage no"
            started.append(stack.enter_context(subprocess.Popen([program, *options.split()], cwd=data)))
            stack.callback(started[-1].kill)
            wait_for("Valkey runs", lambda data=data: "Ready to accept" in (data / "log").read_text())
        create = [program.replace("-server", "-cli"), "--cluster", "create", "--cluster-yes"]
        addresses = [f"127.0.0.1:{port}" for port in ports[:count]]
        subprocess.run(
            [*create, *addresses, "--cluster-replicas", str(replicas)], check=True, capture_output=True
        )
        yield ports[:count], [process.pid for process in started]


@contextmanager
def valkey(directory: Path, program: str) -> Iterator[Store]:
    """The third master is the victim. It is a replica after the last fault, which is ``freeze``."""
    with valkey_cluster(directory, program, 6, 1) as (ports, processes), redis.Redis(port=ports[2]) as victim:

        def settle() -> None:
            wait_for("a replica follows", lambda: victim.info().get("slave0", {}).get("state") == "online")
            time.sleep(5)

        yield Store([("127.0.0.1", ports[0])], pauses_of(lambda: processes[2]), settle)


def count(outcomes: list[Outcome]) -> tuple[int, int]:
    """The late requests, and those of them that have failed."""
    late = [outcome for outcome in outcomes if outcome.has_failed or outcome.took_s > LATE_S]
    return len(late), sum(outcome.has_failed for outcome in late)


def measure(name: str, store: Store, faults: list[str], seconds: float) -> dict[str, list[Outcome]]:
    """Print a row for each fault."""
    found = {}
    for fault in [fault for fault in store.faults if fault in faults or not faults]:
        store.settle()
        per_s = PEAK_PER_S if fault == "peak-load" else PER_S
        found[fault] = observe(store.servers, name != "Sadik", store.faults[fault], seconds, per_s)
        late, failed = count(found[fault])
        longest_s = max(one.took_s for one in found[fault] if not one.has_failed)
        print(f"| {fault} | {name} | {late} | {failed} | {1000 * longest_s:.0f} ms |", flush=True)
    return found


def main() -> None:
    parser = argparse.ArgumentParser("python -m benchmarks.compare.failures", description=__doc__)
    known = ("restart", "kill", "slow-disk", "broken-link", "peak-load", "quota", "stutter", "freeze")
    parser.add_argument("faults", nargs="*", metavar="FAULT", help=f"default: {' '.join(known)}")
    parser.add_argument("--valkey", metavar="PROGRAM", help="the path of valkey-server")
    parser.add_argument("--seconds", type=float, default=5.0, help="the length of a fault")
    options = parser.parse_args()
    if unknown := [fault for fault in options.faults if fault not in known]:
        parser.error(f"there is no fault {unknown[0]}; choose from {', '.join(known)}")
    if ISOLATED not in os.environ:
        if apart := isolation():
            command = [*apart, sys.executable, "-m", "benchmarks.compare.failures", *sys.argv[1:]]
            os.execvpe(command[0], command, os.environ | {ISOLATED: "1"})
        print("this machine allows no network namespaces, so broken-link is left out")
    print("| fault | store | late | failed | longest that succeeded |\n|---|---|---|---|---|")
    with tempfile.TemporaryDirectory() as directory:
        with sadik(Path(directory)) as store:
            measure("Sadik", store, options.faults, options.seconds)
        if options.valkey:
            with valkey(Path(directory), options.valkey) as store:
                measure("Valkey Cluster", store, options.faults, options.seconds)


if __name__ == "__main__":
    main()
