"""The classes that users subclass leave all private names to their subclasses.

A base class with an attribute ``_lock`` would lose it to a subclass's own ``_lock``, and fail much later.
"""

from __future__ import annotations

import ast
import inspect
import re
from abc import ABC
from contextlib import closing
from pathlib import Path
from typing import Protocol

import pytest

import sadik.testing
from docs.example.sadik_example.engine import SqliteEngine
from sadik.comms.transports import Transport
from sadik.hashing import Strategy
from sadik.node.policies import KINDS
from sadik.sim.policy import Policy
from sadik.storage import EngineSetup, KeyValueEngine
from sadik.testing.suites.engine_calls import digest, walk

SUITES = [getattr(sadik.testing, name) for name in sadik.testing._SUITES]
BASES = [KeyValueEngine, Transport, Policy, Strategy, *KINDS.values(), *SUITES]


class _Abstract(ABC):  # noqa: B024
    pass


class _Structural(Protocol):
    pass


def shared_names(names, base: type) -> set[str]:
    """The private names that Python has neither mangled nor added itself."""
    mangled = tuple(f"_{ancestor.__name__}__" for ancestor in base.__mro__)
    private = {name for name in names if re.match(r"_[^_]", name) and not name.startswith(mangled)}
    return private - {*dir(_Abstract), *dir(_Structural)}


@pytest.mark.parametrize("base", BASES)
def test_base_class_and_its_instances_have_no_private_names(base):
    """The source is searched too, because a method may set an attribute late."""
    concrete = type("Concrete", (base,), dict.fromkeys(getattr(base, "__abstractmethods__", ())))
    names = set(dir(concrete()))
    for ancestor in base.__mro__:
        if ancestor.__module__.startswith("sadik."):
            nodes = ast.walk(ast.parse(inspect.getsource(ancestor)))
            attributes = (node for node in nodes if isinstance(node, ast.Attribute))
            names |= {node.attr for node in attributes if ast.unparse(node.value) in ("self", "cls")}
    assert shared_names(names, base) == set()


class Locking(SqliteEngine):
    """Has its own ``_lock``, and a constructor that does not call that of the base class."""

    def __init__(self):
        self._closed = self._name = "mine"

    def connect(self, directory):
        self._lock = "mine"
        super().connect(directory)


def test_open_engine_keeps_its_own_private_names(tmp_path):
    for count in (1, 2):
        with closing(Locking.open_for(EngineSetup("locking", str(tmp_path)))) as engine:
            engine.put(digest(count), b"name", b"value")
            assert len(walk(engine)) == count
        private = {name: getattr(engine, name) for name in shared_names(dir(engine), KeyValueEngine)}
        assert private == dict.fromkeys(("_closed", "_name", "_lock"), "mine")


def test_manual_lists_the_public_names_of_the_engine():
    page = (Path(__file__).parents[1] / "docs/study/extending.md").read_text()
    public = {name for name in dir(SqliteEngine()) if not name.startswith("_")}
    assert public - set(re.findall(r"`(\w+)[`(]", page)) == set()
