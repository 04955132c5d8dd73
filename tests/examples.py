"""Runs the manual's examples as a reader would type them.

A page's ``python`` blocks are run by doctest and its ``console`` blocks by bash, in order, against a demo
cluster of three nodes. In a ``console`` block ``$`` begins a command, and the lines below are its output;
``...`` matches anything. Read-only commands are retried until their output matches, as a reader would do.
Pages show the demo's default ports, and 12345 as the process id of n3.
"""

from __future__ import annotations

import contextlib
import doctest
import os
import re
import select
import signal
import subprocess
import sys
import time
import warnings
from functools import cache
from pathlib import Path
from typing import Final

from tests.system.cluster_harness import free_ports

ROOT: Final = Path(__file__).resolve().parent.parent
STOP_DEMO: Final = "<!-- tests stop the demo here -->"
BLOCK: Final = re.compile(
    rf"^```(?P<kind>python|console)\n(?P<text>.*?)^```$|^(?P<stop>{STOP_DEMO})$", re.M | re.S
)
FIRST_PORT: Final = 7379
PORTS: Final = 40
"""Ports for the demo's three nodes, and for one that a page adds."""
PID: Final = "12345"
TIMEOUT_S: Final = 60
READ_ONLY: Final = re.compile(
    r"sadik (explain|hints|members|moves|ring|status)|redis-cli -p \d+ get |curl -s http"
)
"""Commands that change nothing."""
RETRY_TIMEOUT_S: Final = 20
TYPING_S: Final = 1


class Shell:
    """One bash for all of a page's commands, so directories and variables stay."""

    def __init__(self, directory: Path, base_port: int) -> None:
        inherited = {name: text for name, text in os.environ.items() if not name.startswith("SADIK_")}
        environment = {
            **inherited,
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "PYTHONPATH": str(ROOT),
            "COLUMNS": "110",
            "SADIK_NODE": f"127.0.0.1:{base_port + 1}",
            # redis-cli prints what it prints on a terminal.
            "FAKETTY": "1",
        }
        self.process = subprocess.Popen(
            ["bash", "--noprofile", "--norc"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd=directory,
            env=environment,
            start_new_session=True,
        )

    def run(self, command: str) -> str:
        """What a command writes, its errors included."""
        assert self.process.stdin is not None
        end = "--- end of the command ---"
        self.process.stdin.write(f"{{ {command}\n}} </dev/null\nprintf '%s\\n' '{end}'\n".encode())
        self.process.stdin.flush()
        return self.until(end)

    def until(self, end: str) -> str:
        """Read the output up to ``end``."""
        assert self.process.stdout is not None
        text = ""
        while end not in text:
            readable, _, _ = select.select([self.process.stdout], [], [], TIMEOUT_S)
            piece = os.read(self.process.stdout.fileno(), 1 << 16) if readable else b""
            assert piece, f"{end!r} did not come after {text!r}"
            text += piece.decode()
        return text.partition(end)[0]

    def close(self) -> None:
        """End bash and all that it has started."""
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.communicate()


@cache
def ports_in_a_row() -> int:
    """The first of ``PORTS`` free ports, the same for all pages: they run one after another."""
    while True:
        ports = free_ports(PORTS)
        if ports[-1] - ports[0] == PORTS - 1:
            return ports[0]


class World:
    """An empty directory and a demo cluster, seen through the ports that the manual shows."""

    def __init__(self, directory: Path) -> None:
        self.base_port = ports_in_a_row()
        self.pid = ""
        self.shell = Shell(directory, self.base_port)
        self.demo = Shell(directory, self.base_port)

    def start_demo(self) -> None:
        """Start the cluster; returns when it serves."""
        assert self.demo.process.stdin is not None
        command = f"exec sadik demo --base-port {self.base_port}\n"
        self.demo.process.stdin.write(command.encode())
        self.demo.process.stdin.flush()
        table = self.demo.until("Ctrl-C stops all nodes")
        found = re.search(r"^n3 +127\S+ +127\S+ +127\S+ +(\d+)", table, re.M)
        assert found, table
        self.pid = found[1]

    def stop_demo(self) -> None:
        self.demo.process.terminate()
        self.demo.process.communicate(timeout=TIMEOUT_S)

    def typed(self, text: str) -> str:
        """An example with the ports and the process id of this world."""
        shift = self.base_port - FIRST_PORT
        return _shifted(text, FIRST_PORT, shift).replace(PID, self.pid)

    def shown(self, text: str) -> str:
        """Output with the ports that the manual shows."""
        return _shifted(text, self.base_port, FIRST_PORT - self.base_port)

    def close(self) -> None:
        self.shell.close()
        if self.demo.process.poll() is None:
            self.stop_demo()


def _shifted(text: str, first: int, shift: int) -> str:
    def move(found: re.Match[str]) -> str:
        port = int(found[0])
        return str(port + shift) if first <= port < first + PORTS else found[0]

    return re.sub(r"(?<![\w.])\d{4,5}(?!\w)", move, text)


def run_page(page: Path, directory: Path) -> list[str]:
    """Run all examples of a page, and return the differences from what it shows."""
    (directory / "docs").symlink_to(ROOT / "docs")
    world = World(directory)
    findings: list[str] = []
    names: dict[str, object] = {}
    text = page.read_text()
    try:
        if re.search(r"\b73[789]\d\b", text):
            world.start_demo()
        for block in BLOCK.finditer(text):
            if block["stop"]:
                world.stop_demo()
            elif block["kind"] == "python":
                with contextlib.chdir(directory):
                    findings += run_python(world.typed(block["text"]), names)
            else:
                findings += run_console(block["text"], world)
    finally:
        world.close()
    return findings


def run_python(text: str, names: dict[str, object]) -> list[str]:
    """Run a doctest. ``names`` has the globals of earlier blocks, and is updated with those of this one."""
    example = doctest.DocTestParser().get_doctest(text, names, "example", None, 0)
    assert example.examples, f"nothing to run in {text!r}"
    findings: list[str] = []
    # Warnings of other libraries do not stop a reader, so they are not errors here.
    with warnings.catch_warnings(action="default"):
        doctest.DocTestRunner(optionflags=doctest.ELLIPSIS).run(
            example, out=findings.append, clear_globs=False
        )
    names.update(example.globs)
    return findings


def run_console(text: str, world: World) -> list[str]:
    """Run the commands of a session, and compare each with its expected output."""
    findings = []
    for command, expected in commands(text):
        found = world.shown(world.shell.run(world.typed(command)))
        if command.startswith("kill "):
            # The process dies while a reader types the next command.
            time.sleep(TYPING_S)
        deadline = time.monotonic() + RETRY_TIMEOUT_S
        while not matches(expected, found) and READ_ONLY.match(command) and time.monotonic() < deadline:
            time.sleep(0.2)
            found = world.shown(world.shell.run(world.typed(command)))
        if not matches(expected, found):
            findings.append(f"$ {command}\nexpected:\n{expected}\nfound:\n{found}")
    return findings


def commands(text: str) -> list[tuple[str, str]]:
    """Commands of a ``console`` block, with their outputs; a backslash at its end continues a line."""
    found: list[tuple[str, str]] = []
    for line in re.sub(r"\\\n\s*", "", text).splitlines():
        if line.startswith("$ "):
            found.append((line[2:], ""))
        else:
            command, output = found.pop()
            found.append((command, f"{output}{line}\n"))
    return found


def matches(expected: str, found: str) -> bool:
    """Compare outputs, ignoring the amount of whitespace, because column widths depend on the ports."""
    pattern = re.escape(" ".join(expected.split())).replace(r"\ \.\.\.", ".*?").replace(r"\.\.\.", ".*?")
    return re.fullmatch(pattern, " ".join(found.split())) is not None
