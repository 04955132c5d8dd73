"""The hash and the transport of the example package, installed for a test."""

from __future__ import annotations

import shutil
from pathlib import Path

from tests.installed import installed

SOURCES = Path(__file__).parents[1] / "docs" / "example" / "sadik_example"


def example_parts(directory: Path):
    """Install the hash ``blake2b``, the transport ``unix``, and TCP under the scheme ``other``."""
    directory.mkdir(exist_ok=True)
    for name in ("hash", "transport"):
        shutil.copy(SOURCES / f"{name}.py", directory / f"example_{name}.py")
    transports = {"unix": "example_transport:UnixTransport", "other": "sadik.comms.tcp:Tcp"}
    return installed(
        directory, {"sadik.hashes": {"blake2b": "example_hash:blake2b"}, "sadik.transports": transports}
    )
