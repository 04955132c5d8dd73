"""Checks a running node's access to its files for the doctor: permissions, and the page cache probe.

Open files and memory maps survive a chown or chmod, so the node itself notices nothing. The check of
permissions opens no file, because closing one would drop the POSIX locks that an engine holds on it.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from sadik.api.overview.buckets import Findings
from sadik.config import NodeConfig
from sadik.env.clock import Clock
from sadik.env.page_cache import ProbeProblem
from sadik.env.worker import Worker
from sadik.features.processes import process_directories
from sadik.ids import NodeId, node_of
from sadik.node import identity
from sadik.storage.cold_reads import ColdReads
from sadik.storage.installed import HINTS
from sadik.storage.log_directory import FORMAT_FILE, PERMISSIONS_ADVICE
from sadik.storage.manifest import MANIFEST_FILE
from sadik.storage.segment_file import segment_number

_WAIT_S: Final = 0.1
"""A report waits this long for a check, and then uses the result of the previous one."""
_INTERVAL_FACTOR: Final = 100
"""The interval between checks as a multiple of their duration, so that many files cost 1% of a core."""
_INTERVAL_MAX_NS: Final = 60_000_000_000
_READ: Final = os.R_OK
_WRITE: Final = os.R_OK | os.W_OK
_DIRECTORY: Final = os.R_OK | os.W_OK | os.X_OK
_MODES: Final = {
    "LOCK": _WRITE,
    MANIFEST_FILE: _WRITE,
    process_directories.LOCK_NAME: _WRITE,
    FORMAT_FILE: _READ,
    identity.FILE_NAME: _READ,
    process_directories.FILE_NAME: _READ,
}
"""The access that a start needs, by file name."""


def inaccessible_files(directory: str, engine: str) -> Iterator[str]:
    """The paths in the data directory of one process for which it lacks the permissions that it needs."""
    for path, mode in _needed_files(directory, engine):
        # Only the effective IDs include capabilities, but some sandboxes forbid the system call for them.
        is_permitted = os.access(path, mode) or os.access(path, mode, effective_ids=True)
        if not is_permitted and os.path.exists(path):
            yield path


def _needed_files(directory: str, engine: str) -> Iterator[tuple[str, int]]:
    """Each path that a start opens, with its access mode. Other files, such as backups, are left out."""
    yield directory, _DIRECTORY
    yield from ((f"{directory}/{name}", mode) for name, mode in _MODES.items())
    for part in (f"{directory}/{engine}", f"{directory}/{HINTS}"):
        yield part, _DIRECTORY
        with suppress(OSError):
            for name in sorted(os.listdir(part)):
                if name in _MODES:
                    yield f"{part}/{name}", _MODES[name]
                elif segment_number(name) is not None:
                    yield f"{part}/{name}", _READ
                elif engine != "log" and name != "lost+found":
                    yield f"{part}/{name}", _WRITE


class FileAccessCheck:
    """Runs ``inaccessible_files`` and ``ColdReads.check_probe`` in a thread, when a report is requested."""

    def __init__(self, config: NodeConfig, cold_reads: ColdReads, worker: Worker, clock: Clock) -> None:
        self._config, self._cold_reads, self._worker, self._clock = config, cold_reads, worker, clock
        self._paths: list[str] = []
        self._due_ns = 0
        self._running: asyncio.Future[None] | None = None

    async def paths(self) -> list[str]:
        """The first two inaccessible paths: one to name, and one to show that there are more."""
        if self._config.storage.engine == "memory":
            return []
        if self._running is None and self._clock.monotonic_ns() >= self._due_ns:
            self._running = asyncio.get_running_loop().create_future()
            self._worker.compute(self._check, self._on_checked)
        if self._running is not None:
            await asyncio.wait([self._running], timeout=_WAIT_S)
        return self._paths

    def _check(self) -> None:
        began_ns = self._clock.monotonic_ns()
        inaccessible = inaccessible_files(self._config.data_directory, self._config.storage.engine)
        self._paths = list(islice(inaccessible, 2))
        self._cold_reads.check_probe()
        took_ns = self._clock.monotonic_ns() - began_ns
        self._due_ns = began_ns + min(_INTERVAL_FACTOR * took_ns, _INTERVAL_MAX_NS)

    def _on_checked(self, error: OSError | None) -> None:
        assert self._running is not None
        self._running.set_result(None)
        self._running = None


def file_access_findings(paths: Mapping[NodeId, Sequence[str]]) -> Findings:
    """Report each node once, given the inaccessible paths of each process."""
    by_node: dict[str, list[str]] = {}
    for process, inaccessible in paths.items():
        by_node.setdefault(node_of(process), []).extend(inaccessible)
    for name, inaccessible in by_node.items():
        if inaccessible:
            more = " and other files" if len(inaccessible) > 1 else ""
            text = f"Node {name} would fail to restart: it has no permission to open {inaccessible[0]}{more}"
            yield "warning", text, PERMISSIONS_ADVICE


def probe_findings(problems: Mapping[NodeId, ProbeProblem | None]) -> Findings:
    """Report, once per node, the nodes that cannot tell which of their records are in the page cache."""
    by_node = {node_of(process): problem for process, problem in problems.items() if problem}
    for name, (cause, advice) in by_node.items():
        yield "warning", f"Disk reads block all clients of node {name}, because {cause}", advice
