"""Controls imports: the module path of child processes, and the memory that a server's imports take."""

from __future__ import annotations

import contextlib
import gc
import os
import sys
from collections.abc import Iterator, Sequence
from importlib import import_module
from types import ModuleType
from typing import Final

PYTHON: Final = (sys.executable, "-P")
"""The start of each command line that runs Python with ``-m`` or ``-c``.

Without ``-P``, a user's ``random.py`` in the working directory would hide Python's own module.
"""

_AIOHTTP_CLIENT: Final = (
    *("client", "client_middleware_digest_auth", "client_middlewares", "connector", "cookiejar"),
    *("formdata", "resolver", "tracing"),
)


@contextlib.contextmanager
def server_imports() -> Iterator[None]:
    """Exempt the modules that are imported in this block from Python's garbage collector.

    Nodes do not use aiohttp's client, which takes several MB with the system's certificates. So it is
    imported only if a plugged-in part asks for it. The first scrape imports Prometheus' formats, which
    bring an HTTP server and client of their own.
    """
    # Otherwise numpy starts a thread for each core, and each spins for a while. Nodes multiply no matrices.
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    gc.disable()
    try:
        _import_lazily("aiohttp", _AIOHTTP_CLIENT)
        _import_lazily("prometheus_client", ("exposition",))
        yield
    finally:
        gc.freeze()
        gc.enable()


class _Postponed(ModuleType):
    """A placeholder for a module that is not imported yet, and for each of its attributes."""

    def __getattr__(self, name: str) -> _Postponed:
        if name.startswith("__"):
            raise AttributeError(name)
        return self


def _import_lazily(name: str, modules: Sequence[str]) -> None:
    """Import a package, and postpone each of ``modules`` until one of its names is used.

    The package's ``__init__`` must do no more with these names than export them.
    """
    if name in sys.modules:
        return
    postponed = {f"{name}.{module}": _Postponed(f"{name}.{module}") for module in modules}
    sys.modules.update(postponed)
    try:
        names = vars(import_module(name))
    finally:
        for module in postponed:
            del sys.modules[module]
    homes = {key: names.pop(key).__name__ for key in list(names) if isinstance(names[key], _Postponed)}
    own_lookup = names.get("__getattr__")

    def look_up(key: str) -> object:
        if key in modules:
            return import_module(f"{name}.{key}")
        if key in homes:
            return getattr(import_module(homes[key]), key)
        if own_lookup is None:
            raise AttributeError(f"module {name!r} has no attribute {key!r}")
        return own_lookup(key)

    names["__getattr__"] = look_up
