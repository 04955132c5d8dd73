"""The thread for blocking work: jobs run in order, and every outcome is reported."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable

from sadik.env.worker import ThreadWorker


def test_the_thread_worker_runs_in_order_and_reports_errors_on_the_loop() -> None:
    """A node has one such thread. Results are delivered on the event loop."""

    async def run() -> list[object]:
        loop = asyncio.get_running_loop()
        results: list[object] = []
        finished = asyncio.Event()
        worker = ThreadWorker(loop.call_soon_threadsafe)

        def failing() -> None:
            raise OSError(errno.EIO, "no")

        def wrong() -> None:
            raise ValueError("a bug")

        def note(name: str) -> Callable[[OSError | None], None]:
            return lambda error: results.append((name, error and error.errno))

        worker.submit(lambda: None, note("first"))
        worker.submit(failing, note("second"))
        # Other exceptions are reported as an OSError too, so the thread survives and no caller waits forever.
        worker.submit(wrong, note("third"))
        worker.submit(lambda: None, lambda error: finished.set())
        await finished.wait()
        worker.close()
        return results

    assert asyncio.run(run()) == [("first", None), ("second", errno.EIO), ("third", errno.EIO)]
