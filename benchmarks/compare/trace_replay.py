"""Question: does `sadik study replay` predict a real cluster with delayed links?

Three real nodes are in three zones. A relay on loopback delays all bytes between them. Clients send a drawn
load, while `sadik record` records it. The study then gets the recorded trace, and the round trips that the
nodes have measured. Its nodes' work takes time. Its figures stand beside those that the clients
have seen.

    python -m benchmarks.compare.trace_replay [--quorums 1,1 2,2] [--requests 12000] [--per-s 200]
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import random
import selectors
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from multiprocessing import Process
from pathlib import Path
from typing import Any

from sadik.settings import Address
from sadik.sim.load import Client, Ledger
from sadik.sim.measurements import Load
from sadik.sim.playback import Playback, Traced, fill
from sadik.study import Options, replay
from sadik.study.cells import shown
from sadik.study.setting import Outcome
from tests.system.cluster_harness import Cluster, free_ports

SITES = ("a", "b", "c")
ROUND_TRIPS_MS = ((0.1, 40, 80), (40, 0.1, 60), (80, 60, 0.1))
FIGURES = (
    "p50_ms",
    "read_p50_ms",
    "write_p50_ms",
    "read_p99_ms",
    "write_p99_ms",
    "p999_ms",
    "stale",
    "failed",
)


class Loop(asyncio.SelectorEventLoop):
    """A real loop for the clients of the testbed. Its timers have microseconds, which epoll's do not."""

    def __init__(self) -> None:
        super().__init__(selectors.SelectSelector())

    @property
    def now_s(self) -> float:
        return self.time()


async def relay(ports: Sequence[tuple[int, int]]) -> None:
    """Pass connections from the first port of each node on to its second one, with delays."""
    loop = asyncio.get_running_loop()

    async def serve(number: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        delay_s: float | None = None

        async def deliver(queue: asyncio.Queue[tuple[float, bytes]], target: asyncio.StreamWriter) -> None:
            while (item := await queue.get())[1]:
                await asyncio.sleep(max(0, item[0] - loop.time()))
                target.write(item[1])
            target.close()

        async def take(source: asyncio.StreamReader, queue: asyncio.Queue[tuple[float, bytes]]) -> None:
            nonlocal delay_s
            with suppress(OSError):
                while data := await source.read(1 << 16):
                    if delay_s is None and source is reader:
                        # The greeting has the name of the dialling node, as text of MessagePack.
                        other = next(i for i in range(3) if i != number and b"\xa2n%d" % (i + 1) in data)
                        delay_s = ROUND_TRIPS_MS[number][other] / 2000
                    queue.put_nowait((loop.time() + (delay_s or 0), data))
            queue.put_nowait((0, b""))

        with suppress(OSError):
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", ports[number][1])
            there, back = (asyncio.Queue[tuple[float, bytes]]() for _ in range(2))
            await asyncio.gather(
                take(reader, there), deliver(there, far_writer), take(far_reader, back), deliver(back, writer)
            )
        writer.close()

    servers = [await asyncio.start_server(partial(serve, i), "127.0.0.1", ports[i][0]) for i in range(3)]
    await asyncio.gather(*(server.serve_forever() for server in servers))


def run_relay(ports: Sequence[tuple[int, int]]) -> None:
    asyncio.Runner(loop_factory=Loop).run(relay(ports))


@contextmanager
def delayed_cluster(directory: Path) -> Iterator[Cluster]:
    """Three nodes that know each other only by the ports of a relay."""
    with Cluster(directory, 3, zones=SITES, options=["--sync", "interval"]) as cluster:
        ports = list(zip(free_ports(3), (node.peer_port for node in cluster.nodes), strict=True))
        for node, (port, _) in zip(cluster.nodes, ports, strict=True):
            node.options += ["--advertise", f"127.0.0.1:{port}"]
            node.seeds = [f"127.0.0.1:{ports[0][0]}"] if node.seeds else []
        process = Process(target=run_relay, args=(ports,), daemon=True)
        process.start()
        try:
            cluster.start()
            cluster.join(cluster.nodes[1:])
            yield cluster
        finally:
            process.kill()


def drawn(count: int, per_s: float) -> list[Traced]:
    """30 % writes to 1,000 keys by Zipf's law, from ten clients at each site."""
    rng, at_s, found = random.Random(1), 0.0, []
    for rank in rng.choices(range(1000), [1 / (1 + rank) ** 0.99 for rank in range(1000)], k=count):
        at_s += rng.expovariate(per_s)
        operation = "set" if rng.random() < 0.3 else "get"
        found.append(Traced(at_s, b"key %d" % rank, operation, 100, rng.randrange(10), rng.randrange(3)))
    return found


async def send(cluster: Cluster, bucket: str, requests: Sequence[Traced], trace: Path) -> Load:
    """Send the requests while `sadik record` runs."""
    loop: Any = asyncio.get_running_loop()
    ledger, told = Ledger(), Load()

    def new_client(site: int, number: int) -> Client:
        return Client(loop, [Address("127.0.0.1", cluster[site].resp_port)], bucket.encode(), ledger, told)

    await fill(new_client(0, 0), requests)
    players = [Playback(partial(new_client, site)) for site in range(3)]
    own = [[request for request in requests if request.site == site] for site in range(3)]
    await asyncio.gather(*map(Playback.open, players, own, strict=True))
    words = ["record", str(trace), "--time", "1h", "--node", f"127.0.0.1:{cluster[0].http_port}"]
    recorder = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "sadik.cli.main", *words, stderr=subprocess.PIPE
    )
    try:
        assert recorder.stderr is not None
        assert b"recording" in await recorder.stderr.readline()
        began_s = loop.time() + 1
        await asyncio.gather(*(one.play(some, began_s) for one, some in zip(players, own, strict=True)))
    finally:
        recorder.send_signal(signal.SIGTERM)
        await recorder.wait()
    return told


def measured_round_trips(cluster: Cluster) -> str:
    """The table for ``--rtt``, as an operator gets it from the metrics."""
    rows = [["", *SITES]]
    for node in cluster.nodes:
        # The bulk lane is idle, so it has only the time of its greeting, which the relay delays by half.
        name = "sadik_link_round_trip_seconds"
        times_s = (node.metric(name, peer=other.name, lane="data") for other in cluster.nodes)
        rows.append([node.zone, *(f"{1000 * one:.1f}" if one else "" for one in times_s)])
    return "\n".join(map(",".join, rows))


def main() -> None:
    parser = argparse.ArgumentParser(description="A replay beside a real cluster with delayed links")
    parser.add_argument("--quorums", nargs="+", default=["1,1", "2,2"], metavar="R,W")
    parser.add_argument("--requests", type=int, default=12_000)
    parser.add_argument("--per-s", type=float, default=200)
    options = parser.parse_args()
    requests = drawn(options.requests, options.per_s)
    # A collection in the clients or in the relay would count as latency of the cluster.
    gc.disable()
    with tempfile.TemporaryDirectory() as directory:
        real = {}
        with delayed_cluster(Path(directory)) as cluster:
            for quorums in options.quorums:
                r, w = map(int, quorums.split(","))
                body = json.dumps({"r": r, "w": w}).encode()
                assert cluster[0].request("PUT", f"/v1/buckets/r{r}w{w}", body=body)[0] == 200
                trace = Path(directory, f"r{r}w{w}.csv")
                with asyncio.Runner(loop_factory=Loop) as runner:
                    told = runner.run(send(cluster, trace.stem, requests, trace))
                real[r, w] = trace, told, measured_round_trips(cluster)
        gc.enable()
        for (r, w), (trace, told, sites) in real.items():
            vary = ["nodes=3", f"r={r}", f"w={w}", "work=1"]
            effort = options.requests / replay.REQUESTS
            table = replay.run(Options(effort=effort, input=sites.encode(), vary=vary, trace=str(trace)))
            predicted, seen = dict(table.folded()), replay.statistics_of([replay.Played(Outcome(told, 0), 0)])
            print(f"R={r} W={w}: {table.notes[0]} Round trips in ms:\n{sites}")
            for name in FIGURES:
                one, other = predicted[name][0], seen[name].value
                off = f"{one.value / other - 1:+.1%}" if one.value and other else ""
                print(f"  {name:13} real {shown(other):8} replay {shown(one):28} {off}")


if __name__ == "__main__":
    main()
