"""``Mutant``: a known bug that a context manager plants in the shipped code, and helpers for planting."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from inspect import isroutine
from typing import Any

from sadik.api.resp.commands import table
from sadik.commands.core.command import Command
from sadik.sim.profiles.catalogue import PROFILES


@dataclass(frozen=True, slots=True)
class Mutant:
    """A known bug that can be planted in the shipped code.

    Attributes:
        rows: Numbers of historic bugs (``catalogue.ROWS``), or invariants if no such bug is known by name.
        name: The bug in a few words.
        description: A description of the historic bug, and of the change that reproduces it here.
        caught_by: The invariants whose violation counts as catching the mutant.
        profiles: Campaign profiles under which the mutant can do harm, tried in turn; empty if no seed
            reaches it.
        claims: Tests of ``tests/sim/test_one_cluster.py`` that fail with the mutant.
        planted: Returns a context manager within which the shipped code has the bug.
        fast: Whether the mutant is found within seconds. Every test run plants those.
    """

    rows: tuple[str, ...]
    name: str
    description: str
    caught_by: tuple[str, ...]
    profiles: tuple[str, ...]
    planted: Callable[[], AbstractContextManager[None]]
    claims: tuple[str, ...] = ()
    fast: bool = False


Planting = Callable[[], Iterator[None]]


def mutant(
    *rows: str,
    caught_by: tuple[str, ...] = (),
    profiles: tuple[str, ...] = (),
    claims: tuple[str, ...] = (),
    fast: bool = False,
) -> Callable[[Planting], Mutant]:
    """Turn a generator that plants a bug, yields once and removes the bug into a ``Mutant``.

    The function's name and docstring become the mutant's.
    """
    assert set(profiles) <= set(PROFILES), f"there are no profiles {profiles}"
    assert bool(profiles) == bool(caught_by), "a seed is caught by an invariant"
    assert profiles or claims, "nothing looks for it"

    def make(planting: Planting) -> Mutant:
        return Mutant(
            rows,
            planting.__name__.replace("_", " "),
            " ".join((planting.__doc__ or "").split()),
            caught_by,
            profiles,
            contextmanager(planting),
            claims,
            fast,
        )

    return make


@contextmanager
def replaced(owner: Any, name: str, new: Any) -> Iterator[None]:
    """Temporarily set ``owner.name`` to ``new``.

    The attribute must exist, so that a mutant fails once the code that it patches is gone.
    """
    is_own = name in owner.__dict__
    before = owner.__dict__[name] if is_own else getattr(owner, name)
    setattr(owner, name, new)
    try:
        yield
    finally:
        if is_own:
            setattr(owner, name, before)
        else:
            delattr(owner, name)


def overridden(maker: Any, name: str, **methods: Any) -> AbstractContextManager[None]:
    """Temporarily replace the class ``name`` in the module ``maker`` with a subclass that overrides methods.

    This is for compiled classes, whose methods cannot be replaced.
    """
    original = getattr(maker, name)
    assert all(hasattr(original, method) for method in methods), "a mutant has outlived what it changes"
    return replaced(maker, name, type(name, (original,), methods))


def _row_with(row: Command, **fields: Any) -> Command:
    """Return a copy of a command table row with some fields replaced."""
    changed = Command.__new__(Command)
    for name in dir(row):
        if not name.startswith("_") and not isroutine(getattr(Command, name, None)):
            # Properties cannot be set.
            with suppress(AttributeError):
                setattr(changed, name, fields.get(name, getattr(row, name)))
    return changed


def changed_rows(names: str, **fields: Any) -> AbstractContextManager[None]:
    """Change fields of some commands in the command table, for the servers that start within the context."""
    rows = {name: _row_with(table.COMMANDS[name], **fields) for name in names.encode().split()}
    return replaced(table, "COMMANDS", {**table.COMMANDS, **rows})


def wrapped_handlers(names: str, wrapper: Callable[..., Any]) -> AbstractContextManager[None]:
    """Like ``changed_rows``: ``wrapper(handler, call)`` runs instead of each command's handler."""
    rows = [table.COMMANDS[name] for name in names.encode().split()]
    changed = {row.word: _row_with(row, handler=partial(wrapper, row.handler)) for row in rows}
    return replaced(table, "COMMANDS", {**table.COMMANDS, **changed})


class Shim:
    """A module with some of its functions replaced, for one of the modules that use it."""

    def __init__(self, module: Any, **functions: Any) -> None:
        assert functions.keys() <= vars(module).keys(), "a mutant replaces a function that no longer exists"
        self.__dict__.update(vars(module))
        self.__dict__.update(functions)
