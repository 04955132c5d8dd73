"""Redis Cluster clients in other languages, each running the same scenario (``cluster_clients``).

A program checks types, pipelines, reads from replicas, listing, scripts and pub/sub, and prints "ready". Then
it writes until its input ends, and reports its failures and its longest pause. The tests fetch the libraries
from npm, the Go proxy and Maven, so only `make torture` runs them.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.system.conftest import needs
from tests.system.slot_harness import (
    PASSWORD,
    USER,
    guarded_node,
    port_of,
    slot_nodes,
    wait_for_maps,
    wait_for_sets,
)

pytestmark = [pytest.mark.torture, pytest.mark.timeout(900)]

SOURCES = Path(__file__).with_name("cluster_clients")
_MAVEN = "mvn -q -B validate dependency:copy-dependencies -DoutputDirectory=lib"
PROGRAMS = {
    "ioredis": ("js", "npm install", "node story.js ioredis"),
    "node-redis": ("js", "npm install", "node story.js node-redis"),
    "go-redis": ("go", "go build -o story .", "./story"),
    "jedis": ("java", _MAVEN, "java -cp lib/* Story.java jedis"),
    "lettuce": ("java", _MAVEN, "java -cp lib/* Story.java lettuce"),
}
"""For each library: its directory, the build command and the run command."""

Program = tuple[Path, list[str]]


@pytest.fixture(
    scope="module",
    params=[pytest.param(name, marks=needs(commands[1].split()[0])) for name, commands in PROGRAMS.items()],
)
def program(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Program:
    return prepared(tmp_path_factory, *PROGRAMS[request.param])


def prepared(tmp_path_factory: pytest.TempPathFactory, source: str, prepare: str, run: str) -> Program:
    directory = shutil.copytree(SOURCES / source, tmp_path_factory.mktemp(source) / source)
    subprocess.run(prepare.split(), cwd=directory, check=True, timeout=600, stdout=subprocess.DEVNULL)
    return directory, run.split()


@contextmanager
def writing(program: Program, *arguments: object) -> Iterator[dict[str, int]]:
    """Run a program. The yielded dict is filled with its statistics when the ``with`` block exits."""
    directory, command = program
    pipe = subprocess.PIPE
    statistics: dict[str, int] = {}
    with subprocess.Popen(
        [*command, *map(str, arguments)], cwd=directory, stdin=pipe, stdout=pipe
    ) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == b"ready\n"
            yield statistics
            statistics |= json.loads(process.communicate(timeout=120)[0])
        finally:
            process.kill()


def test_tls_and_a_user(program: Program, tmp_path: Path) -> None:
    with guarded_node(tmp_path) as (port, ca), writing(program, port, ca, USER, PASSWORD) as statistics:
        pass
    assert statistics["failed"] == 0


def test_client_follows_nodes_that_join_die_and_return(program: Program, tmp_path: Path) -> None:
    with slot_nodes(tmp_path, 4, spares=1) as cluster, writing(program, port_of(cluster[0])) as statistics:
        cluster.join(cluster.nodes[4:])
        start_s = time.monotonic()
        wait_for_sets(cluster[4], 200)
        joined_s = time.monotonic() - start_s
        cluster[0].kill()
        wait_for_sets(cluster[1], 500)
        cluster[0].start()
        start_s = time.monotonic()
        wait_for_sets(cluster[0], 200)
        returned_s = time.monotonic() - start_s
    print(f"\n{program[1][-1]}: {statistics}, found in {joined_s:.1f} s, found again in {returned_s:.1f} s")
    # Some libraries do not retry the requests that are in flight when the node dies.
    assert statistics["failed"] < 50


@needs("npm")
@pytest.mark.parametrize("mode", ["pipelines", "singly"])
@pytest.mark.parametrize("library", ["ioredis5", "ioredis"])
def test_busy_ioredis_program_sees_no_moved_error_during_a_restart(
    library: str, mode: str, tmp_path_factory: pytest.TempPathFactory
) -> None:
    program = prepared(tmp_path_factory, "js", "npm install", f"node busy.js {library} {mode}")
    with slot_nodes(tmp_path_factory.mktemp("nodes"), 3) as cluster:
        cluster[0].stop()
        wait_for_maps(cluster)
        with writing(program, port_of(cluster[1])) as statistics:
            cluster[0].start()
            wait_for_maps(cluster)
            until_s = time.monotonic() + 4
            while time.monotonic() < until_s:
                wait_for_sets(cluster[1], 100)
            if mode == "singly":
                wait_for_sets(cluster[0], 200)
    assert statistics["failed"] == 0
