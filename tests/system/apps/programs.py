"""Helpers to run applications as subprocesses, and to install their libraries."""

from __future__ import annotations

import json
import os
import queue
import subprocess
import sys
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest

TIMEOUT_S = 60
BACKLOG_TIMEOUT_S = 180
PROGRAMS = Path(__file__).with_name("queue_programs")


def fetch(*command, cwd):
    """Install a library for one run of the tests. Skips the test if the registry cannot be reached."""
    result = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=300, check=False)
    if result.returncode:
        pytest.skip(f"a library cannot be fetched: {' '.join(command)}: {result.stderr[-200:]}")


def fetch_package(requirement, directory):
    """Install a Python package and what it needs into a directory. Returns the value for PYTHONPATH."""
    pip = sys.executable, "-m", "pip"
    fetch(*pip, "install", "--no-compile", "--target", ".", requirement, cwd=directory)
    return str(directory)


class Program:
    """A process that reads or prints job numbers, one per line."""

    def __init__(self, process):
        self._process, self._lines = process, queue.Queue()
        threading.Thread(target=lambda: [*map(self._lines.put, process.stdout)], daemon=True).start()

    def send(self, number):
        print(number, file=self._process.stdin, flush=True)

    def receive(self):
        return json.loads(self._lines.get(timeout=TIMEOUT_S))

    def last_line(self):
        """End the input, and return the program's summary."""
        self._process.stdin.close()
        return self.receive()


def output_of(*command, **environment):
    """Run a program to completion, and return the JSON document that it prints. It must exit with 0."""
    result = subprocess.run(
        list(map(str, command)),
        capture_output=True,
        env=os.environ | environment,
        text=True,
        timeout=BACKLOG_TIMEOUT_S,
        check=False,
    )
    assert result.returncode == 0, result.stderr[-2000:]
    return json.loads(result.stdout)


@contextmanager
def running(*command, **environment):
    pipe, environment = subprocess.PIPE, os.environ | environment
    with subprocess.Popen(
        list(map(str, command)), stdin=pipe, stdout=pipe, env=environment, text=True
    ) as process:
        try:
            yield Program(process)
        finally:
            process.kill()
