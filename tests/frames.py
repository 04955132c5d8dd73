"""Distinguishes Sadik's stack frames from those of tests and libraries, whatever the clone is called."""

from __future__ import annotations

import os
from types import FrameType

import sadik

_PACKAGE = os.path.dirname(sadik.__file__) + os.sep


def module_of(frame: FrameType) -> str:
    """The frame's file inside the package, such as ``node/node.py``. Empty for a file outside the package."""
    file = frame.f_code.co_filename
    return file.removeprefix(_PACKAGE) if file.startswith(_PACKAGE) else ""
