"""Names that are stored, sent or shown survive every rename in the source.

Each line of ``encoded_names.txt`` has the names of one type. Classes and modules may be renamed, and fields
added. To rename an encoded field, keep its old name with ``msgspec.field(name=...)``.
``python -m tests.test_encoded_names`` adds the names of new types.
"""

from __future__ import annotations

import dataclasses
import enum
import importlib
import pkgutil
import typing
from pathlib import Path

import msgspec

import sadik

PINNED = Path(__file__).with_name("encoded_names.txt")
_RUN_FILES = (
    "sadik.sim.history",
    "sadik.sim.inner_records",
    "sadik.sim.shape",
    "sadik.sim.profiles.run_plan",
)
"""The modules whose dataclasses are written to run files and regression plans."""
_SHOWN_ENUMS = ("Kind", "Route", "ProofStep", "Law", "FaultKind")
"""The enums whose member names appear in metrics or run files."""


def names_of(cls: type) -> list[str]:
    if issubclass(cls, msgspec.Struct):
        config = cls.__struct_config__
        tag = [] if config.tag is None else [f"tag={config.tag}"]
        return tag + ([] if config.array_like else [*cls.__struct_encode_fields__])
    if typing.is_typeddict(cls):
        return [*cls.__annotations__]
    if dataclasses.is_dataclass(cls) and cls.__module__ in _RUN_FILES and cls.__name__ != "History":
        return [field.name for field in dataclasses.fields(cls)]
    return [*cls.__members__] if issubclass(cls, enum.Enum) and cls.__name__ in _SHOWN_ENUMS else []


def encoded_names() -> set[frozenset[str]]:
    found = set()
    for info in pkgutil.walk_packages(sadik.__path__, "sadik."):
        if not info.name.startswith(("sadik.kernels", "sadik._", "sadik.testing.suites")):
            classes = [
                value
                for value in vars(importlib.import_module(info.name)).values()
                if isinstance(value, type)
            ]
            found |= {frozenset(names_of(cls)) for cls in classes if cls.__module__ == info.name}
    return found - {frozenset()}


def pinned_names() -> set[frozenset[str]]:
    return {frozenset(line.split()) for line in PINNED.read_text().splitlines()}


def test_no_encoded_name_has_changed():
    current, pinned = encoded_names(), pinned_names()
    assert len(pinned) > 100
    assert [sorted(names) for names in pinned if not any(names <= fields for fields in current)] == []


if __name__ == "__main__":
    PINNED.write_text(
        "".join(sorted(" ".join(sorted(names)) + "\n" for names in pinned_names() | encoded_names()))
    )
