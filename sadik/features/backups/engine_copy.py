"""Checkpoints of engines other than the log engine.

Such an engine has no segment files to pin, so ``checkpoints.py`` has its records copied into a temporary log
in a directory of its own (``storage/log_copy.py``). The backup then downloads that log's files.

``Files`` cannot remove a directory, so the copies are deleted with ``shutil``, directly on the real disk.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from contextlib import suppress
from typing import Final

from sadik.env.clock import Clock
from sadik.env.files import Files
from sadik.env.worker import Worker
from sadik.errors import SadikError, StorageError
from sadik.node.background import computed
from sadik.node.throttle import Throttle
from sadik.storage.checkpoint import CheckpointFile
from sadik.storage.log_copy import LogCopy
from sadik.storage.log_engine import LogEngine
from sadik.storage.manifest import Manifest
from sadik.storage.record_engine import RecordEngine

log = logging.getLogger("sadik.storage")

DIRECTORY: Final = "CHECKPOINTS"
"""The directory of the copies, inside the data directory."""


class EngineCopy:
    """Copies a point-in-time view of an engine in the background, and keeps it until ``release``.

    Args:
        directory: A new directory. The log is created in its subdirectory ``part``.

    Attributes:
        done: Resolves to the manifest and the files of the log, or to an error message. Wait for it with
            ``asyncio.wait``, which never cancels it.
        reserve_bytes: The disk space that the copy leaves free.
    Raises:
        StorageError: The copy cannot begin.
    """

    def __init__(
        self,
        engine: RecordEngine,
        directory: str,
        part: str,
        *,
        files: Files,
        clock: Clock,
        worker: Worker,
        throttle: Throttle,
    ) -> None:
        self.directory = directory
        self._clock, self._worker, self._throttle = clock, worker, throttle
        try:
            self._log = LogEngine.open(f"{directory}/{part}", files=files, clock=clock)
        except StorageError:
            shutil.rmtree(directory, ignore_errors=True)
            raise
        self.reserve_bytes = self._log.reserve_bytes
        try:
            self._copy = LogCopy(engine, self._log)
        except StorageError:
            self._delete()
            raise
        loop = asyncio.get_running_loop()
        self.done: asyncio.Future[tuple[Manifest, list[CheckpointFile]] | str] = loop.create_future()
        self._released = asyncio.Event()
        self._task = loop.create_task(self._run(), name="copy for a backup")

    def release(self) -> None:
        """Stop copying, and delete the copy in the background. A second call does nothing."""
        self._copy.detach()
        self._released.set()

    async def _run(self) -> None:
        """Make the copy, keep it until it is released or has failed, and delete it.

        If the task is cancelled, the directory stays, and ``Checkpoints`` removes it at the next start.
        """
        try:
            self.done.set_result(await self._make())
        except (SadikError, OSError) as error:
            self.done.set_result(str(error))
        except Exception as error:
            # The engine may be a plug-in. Without a result, the backup would wait for ever.
            log.exception("cannot copy the engine for a backup")
            self.done.set_result(f"{type(error).__name__}: {error}")
        else:
            await self._released.wait()
        finally:
            self._copy.detach()
        self._worker.compute(self._delete, lambda error: None)

    async def _make(self) -> tuple[Manifest, list[CheckpointFile]] | str:
        while not self._released.is_set():
            began_ns = self._clock.monotonic_ns()
            # A step of 0 bytes means that everything is copied. `detach` stops following the writes of the
            # engine, so that the copy can be finished in a thread.
            if not (size := self._copy.step()):
                self._copy.detach()
                return await computed(self._worker.compute, self._copy.finish)
            await self._throttle.rest(self._clock.monotonic_ns() - began_ns, size)
        return "the checkpoint was released"

    def _delete(self) -> None:
        with suppress(StorageError, OSError):
            self._log.close()
        shutil.rmtree(self.directory, ignore_errors=True)
