"""Benchmark tools: each of their operations must succeed."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from tests.system.apps.conftest import HOST
from tests.system.conftest import needs

YCSB = Path(__file__).parents[3] / "benchmarks" / "load" / "ycsb"


@needs("redis-benchmark")
@pytest.mark.parametrize("depth", [1, 16])
def test_redis_benchmark_completes_without_errors(port: int, depth: int) -> None:
    """redis-benchmark would exit with 1 at the first error."""
    command = ["redis-benchmark", "-h", HOST, "-p", str(port), "-q", "-n", "800", "-P", str(depth)]
    result = subprocess.run(
        [*command, "-r", "100000"],
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    assert result.stdout.count("requests per second") >= 20


@pytest.fixture(scope="module")
def ycsb(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the YCSB binary, which first downloads its Go modules."""
    program = tmp_path_factory.mktemp("ycsb") / "ycsb"
    subprocess.run(["go", "build", "-o", str(program), "."], cwd=YCSB, check=True, timeout=500)
    return program


@pytest.mark.torture
@pytest.mark.timeout(600)
@needs("go")
@pytest.mark.parametrize("datatype", ["hash", "string"])
def test_ycsb_workloads(ycsb: Path, port: int, datatype: str) -> None:
    """Rows of ten fields, as hashes and as JSON in strings."""
    command = [str(ycsb), f"{HOST}:{port}", "abcf", f"redis.datatype={datatype}", "operationcount=3000"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=500, check=False)
    phases = [json.loads(line) for line in result.stdout.splitlines() if line.startswith("{")]
    assert {phase["workload"]: phase["errors"] for phase in phases} == dict.fromkeys(
        ["load", "a", "b", "c", "f"], 0
    ), result.stdout + result.stderr
    assert result.returncode == 0
