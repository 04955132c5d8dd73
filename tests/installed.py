"""Lets a test install plugins through entry points, as a package does, but without pip."""

from __future__ import annotations

import contextlib
import os
import sys
from pathlib import Path
from unittest import mock

from sadik import parts


@contextlib.contextmanager
def installed(directory: Path, entry_points: dict[str, dict[str, str]], package: str = "guest"):
    """Install entry points, given by group and name, for this process and for the processes that it starts.

    Modules in ``directory`` can be imported meanwhile.
    """
    info = directory / f"{package}-1.dist-info"
    info.mkdir(parents=True, exist_ok=True)
    (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {package}\nVersion: 1\n")
    with (info / "entry_points.txt").open("w") as file:
        for group, points in entry_points.items():
            print(f"[{group}]", *(f"{name} = {value}" for name, value in points.items()), sep="\n", file=file)
    paths = [*filter(None, [os.environ.get("PYTHONPATH")]), str(directory), str(Path(__file__).parents[1])]
    try:
        with (
            mock.patch.object(sys, "path", [*sys.path, str(directory)]),
            mock.patch.dict(os.environ, PYTHONPATH=os.pathsep.join(paths)),
        ):
            parts.rescan()
            yield
    finally:
        parts.rescan()
