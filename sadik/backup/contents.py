"""Opens all logs of a backup, or of a stopped node's data directory, for a restore or an import."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from sadik.backup.directory import LOGS, copies_in
from sadik.backup.merging import Merged
from sadik.backup.originals import opened
from sadik.backup.verification import Finding, damages_of
from sadik.env.files import SystemFiles
from sadik.errors import StorageError, WrongFormat
from sadik.storage.engine import Engine


@dataclass(frozen=True, slots=True)
class BackupContents:
    """The readable logs of a backup.

    Attributes:
        directories: The data directory of each process.
        merged: The data logs.
    """

    directories: list[str]
    merged: Merged
    hints: list[Engine]
    damages: list[Finding]


@contextmanager
def opened_backup(
    directory: str, on_log: Callable[[str], None], on_damage: Callable[[Finding], None]
) -> Iterator[BackupContents]:
    """Read and check all logs, without changing them.

    Args:
        on_log: Called with the path of each log before the log is read.
    Raises:
        WrongFormat: The directory is no backup, or none of its data logs can be read.
        StorageError, OSError: The directory cannot be read.
    """
    directories = copies_in(SystemFiles(), directory)
    data: list[Engine] = []
    hints: list[Engine] = []
    damages: list[Finding] = []
    with ExitStack() as stack:
        for process_directory in directories:
            for log, engines in zip(LOGS, (data, hints), strict=True):
                on_log(path := f"{process_directory}/{log}")
                try:
                    # ``Merged`` accepts a data log's loss itself, after it has taken note of the loss.
                    engine = stack.enter_context(opened(path, accept_loss=engines is hints))
                except StorageError as error:
                    damages.append(Finding(path, str(error)))
                    continue
                damages += damages_of(path, engine)
                engines.append(engine)
        for damage in damages:
            on_damage(damage)
        if not data:
            raise WrongFormat(f"no readable data found in {directory}")
        yield BackupContents(directories, Merged(data), hints, damages)
