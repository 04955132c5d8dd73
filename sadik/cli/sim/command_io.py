"""The exit codes, options, file access and output that the simulator's commands share."""

from __future__ import annotations

import json
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

import click
from rich.console import Console, RenderableType
from rich.progress import (
    BarColumn,
    MofNCompleteColumn,
    Progress,
    TextColumn,
    TimeElapsedColumn,
    TimeRemainingColumn,
)

from sadik.cli.session import people
from sadik.decoding import text_of
from sadik.errors import InvalidRequest

if TYPE_CHECKING:
    pass

EXIT_OK: Final = 0
EXIT_FAILED: Final = 1
JOBS_MAX: Final = 256
JSON_OPTION: Final = click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")


@contextmanager
def interruptible() -> Iterator[list[int]]:
    """Collect the first Ctrl-C in a list, so the caller can print its results. A second one exits."""
    signals: list[int] = []

    def on_signal(number: int, frame: object) -> None:
        signals.append(number)
        signal.signal(signal.SIGINT, before)

    before = signal.signal(signal.SIGINT, on_signal)
    try:
        yield signals
    finally:
        signal.signal(signal.SIGINT, before)


def read_text(path: str) -> str:
    try:
        with open(path, "rb") as source:
            return text_of(source.read()).replace("\r\n", "\n")
    except OSError as error:
        raise click.UsageError(f"cannot read {path}: {error.strerror}") from None
    except InvalidRequest as error:
        raise click.UsageError(f"{path} {error}") from None


def write_file(option: str, path: str, content: bytes) -> None:
    try:
        with open(path, "wb") as sink:
            sink.write(content)
    except OSError as error:
        raise click.UsageError(f"{option}: cannot write {path}: {error.strerror}") from None


def asked_for_json(context: click.Context) -> bool:
    return bool(context.find_root().params.get("as_json"))


def progress_bar(as_json: bool = False) -> Progress:
    """A progress bar on standard error, whose tasks have a field ``note``.

    It has no refresh thread, because no other thread may run beside the simulator.
    """
    console: Console = people(stderr=True)
    return Progress(
        TextColumn("{task.description}"),
        BarColumn(),
        MofNCompleteColumn(),
        TimeElapsedColumn(),
        TimeRemainingColumn(),
        TextColumn("{task.fields[note]}"),
        console=console,
        transient=True,
        auto_refresh=False,
        disable=as_json or not console.is_terminal,
    )


def print_result(as_json: bool, document: object, parts: list[RenderableType]) -> None:
    if as_json:
        print(json.dumps(document, indent=2))
        return
    console = people()
    for part in parts:
        console.print(part)
