"""The manual's cart service as real processes, whose nodes keep their data in memory."""

from __future__ import annotations

import ast
import subprocess
import sys
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from select import select

import pytest

from tests.system.cluster_harness import free_ports

SERVICE = Path(__file__).parents[2] / "docs" / "cart" / "service.py"


@pytest.mark.deep
def test_no_acknowledged_item_is_lost_while_every_node_is_restarted_and_then_replaced():
    addresses = {name: f"127.0.0.1:{port}" for name, port in zip("abcdef", free_ports(6), strict=True)}
    serving, acknowledged, failures, numbers = {}, set(), [], count()

    def ask(process, line):
        print(line, file=process.stdin, flush=True)
        return process.stdout.readline().strip()

    def shop():
        """Add an item at each process at once."""
        items = {process: f"item{next(numbers)}" for process in serving.values()}
        for process, item in items.items():
            print("add", item, file=process.stdin, flush=True)
        for process, item in items.items():
            answer = process.stdout.readline().strip()
            acknowledged.add(item) if answer == "ok" else failures.append(answer)

    def next_line(process):
        """Keep shopping until a process that is not serving prints a line or exits."""
        while not select([process.stdout], [], [], 0.05)[0]:
            shop()
        return process.stdout.readline().strip()

    def start(name, seed=None):
        command = [sys.executable, SERVICE, name, addresses[name], *([addresses[seed]] if seed else [])]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        stack.enter_context(process)
        stack.callback(process.kill)
        assert next_line(process) == "ready"
        serving[name] = process

    def stop(process):
        process.stdin.close()
        assert (next_line(process), process.wait()) == ("", 0)

    with ExitStack() as stack:
        seeds = {"a": None, "b": "a", "c": "a"}
        for name, seed in seeds.items():
            start(name, seed)
        for name, seed in seeds.items():
            stop(serving.pop(name))
            start(name, seed)
        for old, new in zip("abc", "def", strict=True):
            start(new, old)
            retiring = serving.pop(old)
            print("retire", old, file=retiring.stdin, flush=True)
            assert next_line(retiring) == "ok"
            stop(retiring)
        print(f"{len(acknowledged)} items acknowledged, {len(failures)} requests failed: {failures[:3]}")
        assert len(acknowledged) > 10 * len(failures)
        for process in serving.values():
            assert acknowledged <= {*ast.literal_eval(ask(process, "items"))}
