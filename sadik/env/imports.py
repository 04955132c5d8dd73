"""How further processes of Python find their modules, and how one that does nothing else imports a server."""

from __future__ import annotations

import contextlib
import gc
import sys
from collections.abc import Iterator, Sequence
from importlib import import_module
from types import ModuleType
from typing import Final

PYTHON: Final = (sys.executable, "-P")
"""Begins each command that runs Python with ``-m`` or ``-c``. Without ``-P`` these look for modules in the
working directory first, where a user's ``random.py`` would be taken for Python's own.
"""

_AIOHTTP_CLIENT: Final = (
    *("client", "client_middleware_digest_auth", "client_middlewares", "connector", "cookiejar"),
    *("formdata", "resolver", "tracing"),
)


@contextlib.contextmanager
def server_imports() -> Iterator[None]:
    """What is imported inside stays for good: the garbage collector looks at none of it, now or later.

    Nodes do not use aiohttp's client, which takes several MB with the system's certificates. So it is
    imported only if a plugged-in part asks for it.
    """
    gc.disable()
    try:
        _import_without("aiohttp", _AIOHTTP_CLIENT)
        yield
    finally:
        gc.freeze()
        gc.enable()


class _Postponed(ModuleType):
    """Stands for a module that is not imported yet, and for each of its names."""

    def __getattr__(self, name: str) -> _Postponed:
        if name.startswith("__"):
            raise AttributeError(name)
        return self


def _import_without(name: str, modules: Sequence[str]) -> None:
    """Import a package, but each of some modules only when one of its names is used.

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
        if key in homes:
            return getattr(import_module(homes[key]), key)
        if key in modules:
            return import_module(f"{name}.{key}")
        if own_lookup is None:
            raise AttributeError(f"module {name!r} has no attribute {key!r}")
        return own_lookup(key)

    names["__getattr__"] = look_up
