"""The parts of a node that the HTTP handlers use."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from sadik.api.full_node import FullNode
    from sadik.api.http.protocol.limits import HttpLimits
    from sadik.api.http.routes.commands import CommandRunner
    from sadik.api.http.routes.line_export import Lines
    from sadik.api.logins import Logins
    from sadik.api.overview.overview import OverviewService
    from sadik.api.traces import Note, Tracer
    from sadik.commands.execution.sibling_values import SiblingValues
    from sadik.env.clock import Clock
    from sadik.features.access.quotas import Quotas
    from sadik.features.backups.checkpoints import Checkpoints
    from sadik.features.backups.config_restore import ConfigRestorer
    from sadik.features.backups.relay import BackupRelay
    from sadik.features.backups.restoring import RestoreService
    from sadik.features.operations.administration import Administration
    from sadik.features.processes.local_processes import LocalProcesses
    from sadik.metrics import Registry
    from sadik.node.data.memory import MemoryLimit

_LINES_BYTES_MIN: Final = 16 << 20
"""An import body of this size is accepted however little memory is free."""


class Backups(NamedTuple):
    """The parts of a node that serve backups, restores, exports and imports."""

    checkpoints: Checkpoints
    restoring: RestoreService
    lines: Lines
    processes: LocalProcesses
    relay: BackupRelay
    config: ConfigRestorer
    memory: MemoryLimit | None = None

    def lines_bytes_max(self, transfer_bytes_max: int) -> int:
        """The largest import body or line. Receiving it takes twice its size of the free memory."""
        if self.memory is None or not self.memory.bytes_max:
            return transfer_bytes_max
        free = self.memory.bytes_max - self.memory.used_bytes
        return min(transfer_bytes_max, max(_LINES_BYTES_MIN, free // 2))


@dataclass(slots=True, kw_only=True)
class Services:
    """Everything that a handler needs beyond its request. ``HttpServer`` describes the optional parts.

    Attributes:
        run: Runs Redis commands, for counters and collections.
        values: Reads and writes plain values with their siblings.
        paths_by_type: The path template for the keys of each Redis type, which WRONGTYPE errors name.
        encoded_openapi: Returns the OpenAPI document.
        trace: Receives the requests for values while a trace is being recorded.
    """

    node: FullNode
    run: CommandRunner
    values: SiblingValues
    logins: Logins
    registry: Registry
    clock: Clock
    limits: HttpLimits
    paths_by_type: Mapping[bytes, str]
    encoded_openapi: Callable[[], bytes]
    administration: Administration | None
    overview: OverviewService | None
    backups: Backups | None
    quotas: Quotas | None
    tracer: Tracer | None
    trace: Note | None = None

    @contextmanager
    def tap(self, trace: Note) -> Iterator[None]:
        """Report value requests to a trace. Typed routes run commands, which the executor traces."""
        self.trace = trace
        try:
            yield
        finally:
            self.trace = None
