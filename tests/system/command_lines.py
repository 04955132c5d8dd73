"""Runs the programs sadik, redis-cli and curl against a real node."""

from __future__ import annotations

import json
import subprocess
import sys
from typing import Any

from tests.system.cluster_harness import ClusterNode

SADIK = (sys.executable, "-m", "sadik.cli.main")


def sadik(node: ClusterNode, *arguments: object, code: int = 0) -> Any:
    """The JSON output of a ``sadik`` command, which must exit with ``code``."""
    command = [*SADIK, "--node", f"{node.host}:{node.http_port}", "--json", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == code, f"{done.stdout}{done.stderr}"
    return json.loads(done.stdout)


def cli(node: ClusterNode, *arguments: str) -> str:
    """The output of redis-cli for one command."""
    result = subprocess.run(
        ["redis-cli", "-p", str(node.resp_port), *arguments],
        capture_output=True,
        text=True,
        timeout=20,
        check=True,
    )
    return result.stdout.strip()


def curl(node: ClusterNode, path: str, *options: str) -> tuple[int, dict[str, str], str]:
    """The status, the headers by lower-case name, and the body of one request by curl."""
    url = f"http://127.0.0.1:{node.http_port}{path}"
    command = ["curl", "-s", "-i", "--path-as-is", "-m", "10", *options, url]
    text = subprocess.run(command, capture_output=True, text=True, timeout=20, check=True).stdout
    head, _, body = text.partition("\n\n" if "\r\n" not in text else "\r\n\r\n")
    lines = head.splitlines()
    headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines[1:])}
    return int(lines[0].split()[1]), headers, body
