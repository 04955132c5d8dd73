"""Controls imports: the module path of child processes, and the memory that a server's imports take."""

from __future__ import annotations

import contextlib
import gc
import os
import sys
from collections.abc import Iterator
from typing import Final

PYTHON: Final = (sys.executable, "-P")
"""The start of each command line that runs Python with ``-m`` or ``-c``.

Without ``-P``, a user's ``random.py`` in the working directory would hide Python's own module.
"""


@contextlib.contextmanager
def server_imports() -> Iterator[None]:
    """Exempt the modules that are imported in this block from Python's garbage collector."""
    # Otherwise numpy starts a thread for each core, and each spins for a while. Nodes multiply no matrices.
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
