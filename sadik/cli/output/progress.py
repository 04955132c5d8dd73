"""Shows the progress of an import or export: a bar on a terminal, and otherwise a line every ten seconds."""

from __future__ import annotations

from typing import Final, Self

from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeElapsedColumn

from sadik.cli.session import CliSession, people
from sadik.env.clock import SystemClock
from sadik.plurals import counted

LINE_INTERVAL_NS: Final = 10 * 10**9


class KeyProgress:
    """The progress on standard error, inside of a ``with`` block."""

    def __init__(self, session: CliSession, verb: str) -> None:
        console = people(stderr=True)
        self._session = session
        self._verb = verb
        self._bar = Progress(
            *(TextColumn("{task.description}"), BarColumn(), TaskProgressColumn(), TimeElapsedColumn()),
            console=console,
            transient=True,
            redirect_stdout=False,
            disable=session.as_json or not console.is_terminal,
        )
        self._task = self._bar.add_task(verb, total=None)
        self._reported_ns = SystemClock.monotonic_ns()

    def __enter__(self) -> Self:
        self._bar.start()
        return self

    def __exit__(self, *failure: object) -> None:
        if not self._bar.disable:
            self._bar.stop()

    def show(self, keys: int, part: float | None = None) -> None:
        """Report the number of keys so far, and the completed fraction ``part`` if it is known."""
        text, now_ns = f"{self._verb}: {counted(keys, 'key')}", SystemClock.monotonic_ns()
        self._bar.update(self._task, description=text, completed=part, total=None if part is None else 1)
        if self._bar.disable and now_ns - self._reported_ns >= LINE_INTERVAL_NS:
            self._reported_ns = now_ns
            self._session.note(text if part is None else f"{text}, {part:.0%}")
