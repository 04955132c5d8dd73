"""Question: how fast is a conditional write in an exact bucket, beside Cassandra's lightweight transactions?

Both stores have three nodes with three replicas, and sync their logs in the background. Fifty requests are
in flight, on random keys, and each condition holds. Sadik gets ``SET key x IFEQ x`` at any node. Cassandra
gets a prepared ``UPDATE ... IF``, and uses its faster Paxos (v2). Cassandra first warms up, because Java
compiles its code while it runs.

Cassandra's client is in Python and takes a share of the cores. So the table also has the CPU time of
the nodes alone. The script needs Java 17, Maven, which fetches Cassandra, and the extra ``bench``.

    python -m benchmarks.compare.cassandra_conditions [--rounds 3] [--seconds 5] [--warm-up 90]
"""

from __future__ import annotations

import argparse
import contextlib
import json
import random
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from cassandra import ConsistencyLevel
from cassandra.cluster import Cluster, Session
from cassandra.concurrent import execute_concurrent_with_args
from rich.console import Console
from rich.table import Table

from benchmarks.compare.exact import make_exact
from benchmarks.compare.processes import processor_seconds
from benchmarks.compare.servers import CONNECTIONS, NODES, Loads, sadik, wait_for

VERSION = "5.0.9"
HOSTS = [f"127.0.0.{number + 1}" for number in range(NODES)]
CLIENT_PORT, PEER_PORT = 19_042, 17_000
KEYS = 2_000
PROJECT = f"""<project><modelVersion>4.0.0</modelVersion>
<groupId>sadik</groupId><artifactId>compare</artifactId><version>1</version>
<dependencies><dependency><groupId>org.apache.cassandra</groupId><artifactId>cassandra-all</artifactId>
<version>{VERSION}</version></dependency></dependencies></project>"""
LOGGING = """<configuration><appender name="out" class="ch.qos.logback.core.ConsoleAppender">
<encoder><pattern>%level %msg%n</pattern></encoder></appender>
<root level="WARN"><appender-ref ref="out"/></root></configuration>"""
# Cassandra reaches into these packages of Java.
OPENED = "java.io java.nio java.lang java.lang.reflect java.net java.util java.util.concurrent sun.nio.ch"
OPENED += " java.util.concurrent.atomic jdk.internal.misc jdk.internal.ref jdk.internal.loader"


def settings(home: Path, host: str) -> dict[str, object]:
    seeds = {"seeds": f"{HOSTS[0]}:{PEER_PORT}"}
    return {
        "commitlog_sync": "periodic",
        "commitlog_sync_period": "1000ms",
        "paxos_variant": "v2",
        "partitioner": "org.apache.cassandra.dht.Murmur3Partitioner",
        "endpoint_snitch": "SimpleSnitch",
        "seed_provider": [
            {"class_name": "org.apache.cassandra.locator.SimpleSeedProvider", "parameters": [seeds]}
        ],
        "auto_bootstrap": False,
        "num_tokens": 16,
        "listen_address": host,
        "rpc_address": host,
        "storage_port": PEER_PORT,
        "native_transport_port": CLIENT_PORT,
        "data_file_directories": [str(home / "data")],
    }


@contextlib.contextmanager
def cassandra(directory: Path) -> Iterator[tuple[Session, list[int]]]:
    """Three nodes; gives a session and the processes."""
    directory.mkdir()
    (directory / "pom.xml").write_text(PROJECT)
    (directory / "logback.xml").write_text(LOGGING)
    fetch = ["mvn", "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=lib"]
    subprocess.run(fetch, cwd=directory, check=True)
    (meter,) = directory.glob("lib/jamm-*.jar")
    with contextlib.ExitStack() as stack:
        processes = []
        for host in HOSTS:
            home = directory / host
            home.mkdir()
            (home / "cassandra.yaml").write_text(json.dumps(settings(home, host)))
            command = ["java", "-Xms2g", "-Xmx2g", f"-javaagent:{meter}", "-cp", f"{directory}/lib/*"]
            command += [f"--add-opens=java.base/{name}=ALL-UNNAMED" for name in OPENED.split()]
            command += [f"-Dcassandra.config={(home / 'cassandra.yaml').as_uri()}"]
            command += [
                f"-Dcassandra.storagedir={home}",
                f"-Dlogback.configurationFile={directory}/logback.xml",
            ]
            command += ["-Dcassandra-foreground=yes", "-Dcassandra.skip_wait_for_gossip_to_settle=0"]
            command += ["org.apache.cassandra.service.CassandraDaemon"]
            node = stack.enter_context(subprocess.Popen(command))
            stack.callback(node.kill)
            processes.append(node.pid)
            wait_for(f"Cassandra at {host} serves", lambda host=host: is_open(host))
        yield stack.enter_context(Cluster(HOSTS, port=CLIENT_PORT)).connect(), processes


def is_open(host: str) -> bool:
    with socket.create_connection((host, CLIENT_PORT), timeout=5):
        return True


def updater(session: Session) -> Callable[[float], int]:
    """Fill a table. The function then updates it for some seconds, and gives the number of updates."""
    replication = f"{{'class': 'SimpleStrategy', 'replication_factor': {NODES}}}"
    session.execute(f"CREATE KEYSPACE compare WITH replication = {replication}", timeout=60)
    session.execute("CREATE TABLE compare.pairs (key int PRIMARY KEY, value text)", timeout=60)
    insert = session.prepare("INSERT INTO compare.pairs (key, value) VALUES (?, 'x')")
    update = session.prepare("UPDATE compare.pairs SET value = 'x' WHERE key = ? IF value = 'x'")
    insert.consistency_level = update.consistency_level = ConsistencyLevel.QUORUM
    execute_concurrent_with_args(session, insert, [(key,) for key in range(KEYS)], concurrency=10)

    def run(seconds: float) -> int:
        end_s = time.monotonic() + seconds
        keys = ((random.randrange(KEYS),) for _ in iter(lambda: time.monotonic() < end_s, False))
        results = execute_concurrent_with_args(
            session, update, keys, concurrency=CONNECTIONS, raise_on_first_error=False
        )
        return sum(is_done and result.was_applied for is_done, result in results)

    return run


def measure(run: Callable[[], float], processes: list[int]) -> tuple[float, float]:
    """Updates a second, and microseconds of the nodes' CPU time for each."""
    began_s, before_s = time.monotonic(), sum(processor_seconds(processes))
    count = run()
    return count / (time.monotonic() - began_s), (sum(processor_seconds(processes)) - before_s) / count * 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description="Conditional writes beside Cassandra's")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=5.0)
    parser.add_argument("--warm-up", type=float, default=90.0)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        session, theirs = stack.enter_context(cassandra(Path(directory, "cassandra")))
        update = updater(session)
        update(options.warm_up)
        loads = Loads(directory, options.seconds)
        ports, ours = stack.enter_context(sadik(directory, NODES, "--", "--exact-without-sync"))
        make_exact(ports[0])
        loads.run(ports, "SET pair:% x", 16, keys=KEYS)

        rounds = []
        for _ in range(options.rounds):
            rate, time_us = measure(
                lambda: loads.run(ports, "SET pair:% x IFEQ x", 1, keys=KEYS)["ops"], ours
            )
            their_rate, their_us = measure(lambda: update(options.seconds), theirs)
            rounds.append((rate, their_rate, rate / their_rate, time_us, their_us, their_us / time_us))
        table = Table("Sadik/s", "Cassandra/s", "ratio", "us, Sadik", "us, Cassandra", "ratio")
        for row in (*rounds, map(statistics.median, zip(*rounds, strict=True))):
            table.add_row(*map(format, row, (",.0f", ",.0f", ".1f") * 2))
        table.caption = "The last row has the medians."
        Console().print(table)


if __name__ == "__main__":
    main()
