"""The interface to blocking work, and its real threads: one for syncs, and a pool for other work.

The simulator's worker runs the same callable in virtual time. No other module starts a thread.
"""

from __future__ import annotations

import contextlib
import errno
import queue
import threading
from collections.abc import Callable
from typing import Protocol

Mutex = threading.Lock
"""A lock for state that is shared with a worker. It costs some 50 ns without contention."""
Flag = threading.Event
"""A flag that one thread sets, and for which other threads wait with a timeout."""

Work = Callable[[], object]
Done = Callable[[OSError | None], None]
_Inbox = queue.SimpleQueue[tuple[Work, Done] | None]


class Worker(Protocol):
    """Runs blocking callables one after another, away from the event loop."""

    def submit(self, work: Work, done: Done) -> None:
        """Run ``work``; then ``done(None)``, or ``done(error)``, back on the event loop's thread.

        Any other exception arrives as an OSError, so ``done`` is always called.
        """
        ...

    def compute(self, work: Work, done: Done) -> None:
        """Run a computation or a disk read like ``submit``, but at once and in parallel with other work."""
        ...

    def close(self) -> None:
        """Finish what was submitted and stop."""
        ...


def run_aside(work: Work) -> None:
    """Run work in a daemon thread of its own. It is not awaited, and ends when the process exits."""
    try:
        threading.Thread(target=work, name="sadik-aside", daemon=True).start()
    except RuntimeError:
        # The system cannot start another thread.
        work()


class ThreadWorker:
    """A worker with one real thread for the submitted work.

    Args:
        call_soon_threadsafe: How ``done`` gets back to the event loop, for example
            ``loop.call_soon_threadsafe``.
    """

    def __init__(self, call_soon_threadsafe: Callable[..., object]) -> None:
        self._deliver = call_soon_threadsafe
        self._queue: _Inbox = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="sadik-sync", daemon=True)
        self._thread.start()
        # The inboxes of the pool's idle threads. Starting a thread would block the event loop until it runs.
        self._idle: list[_Inbox] = []
        self._pool: list[_Inbox] = []

    def submit(self, work: Work, done: Done) -> None:
        self._queue.put((work, done))

    def compute(self, work: Work, done: Done) -> None:
        if self._idle:
            self._idle.pop().put((work, done))
            return
        inbox: _Inbox = queue.SimpleQueue()
        inbox.put((work, done))
        try:
            threading.Thread(target=self._serve, args=(inbox,), name="sadik-pool", daemon=True).start()
            self._pool.append(inbox)
        except RuntimeError:
            # The system cannot start another thread.
            self._deliver(done, attempt(work))

    def close(self) -> None:
        for inbox in (*self._pool, self._queue):
            inbox.put(None)
        self._thread.join()

    def _serve(self, inbox: _Inbox) -> None:
        while (item := inbox.get()) is not None:
            done, error = item[1], attempt(item[0])
            del item
            self._idle.append(inbox)
            # The event loop may have ended meanwhile.
            with contextlib.suppress(RuntimeError):
                self._deliver(done, error)
            del done

    def _run(self) -> None:
        while (item := self._queue.get()) is not None:
            work, done = item
            self._deliver(done, attempt(work))


def attempt(work: Work) -> OSError | None:
    """Run work and return its error, so that a bug does not end the thread."""
    try:
        work()
    except OSError as error:
        return error
    except Exception as error:  # noqa: BLE001
        return OSError(errno.EIO, f"{type(error).__name__}: {error}")
    return None
