"""Tells two builds of Sadik apart, also if they have the same version number."""

from __future__ import annotations

import hashlib
import os
from pathlib import Path
from typing import Final

import sadik


def build_of(package: Path) -> str:
    """A digest of a package's Python sources. A clone and a wheel of one commit have the same digest.

    Each kernel has a reference in Python, so the digest also changes with the behaviour of a kernel.
    """
    digest = hashlib.sha256()
    for folder, folders, names in os.walk(package):
        folders[:] = sorted({*folders} - {"__pycache__"})
        for name in sorted(names):
            if name.endswith(".py") and not name.startswith("."):
                with open(f"{folder}/{name}", "rb", buffering=0) as source:
                    digest.update(source.read())
    return digest.hexdigest()[:8]


BUILD: Final = build_of(Path(sadik.__file__).parent)
"""The digest is taken at the start, because an upgrade may replace the files under a running node."""
