"""Finds plug-ins: engines, hashes, transports, placements, resolvers and policies.

The code calls a plug-in a *part*. A package declares each of its parts as an entry point, and Sadik's
built-in parts are found in the same way.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cache
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from sadik.errors import InvalidRequest

if TYPE_CHECKING:
    from importlib.metadata import EntryPoint, EntryPoints


@dataclass(frozen=True, slots=True)
class PartGroup:
    """The installed parts of one kind.

    Attributes:
        group: The name of the group of entry points.
        noun: The word for one part in messages.
        own: The names and objects of parts that need no entry point.
    """

    group: str
    noun: str
    has_built_ins: bool = True
    own: tuple[tuple[str, Any], ...] = ()

    def with_part(self, name: str, part: object) -> PartGroup:
        """Return a copy of this group in which ``name`` stands for ``part``."""
        return replace(self, own=(*self.own, (name, part)))

    def names(self) -> list[str]:
        """The names of the installed parts. None of them is imported."""
        return sorted({*_entry_points().select(group=self.group).names, *dict(self.own)})

    def check(self, name: str) -> None:
        """Raise InvalidRequest unless exactly one package has a part of this name. It is not imported."""
        if name not in dict(self.own):
            self._find(name)

    def load(self, name: str) -> Any:
        """The object that the part's entry point names.

        Raises:
            InvalidRequest: No package has the part, several have it, or it cannot be imported.
        """
        if name in (own := dict(self.own)):
            return own[name]
        point = self._find(name)
        try:
            return point.load()
        except Exception as error:
            raise InvalidRequest(
                f"cannot load {self.noun} {name!r} from package {_package(point)}: {type(error).__name__}: "
                f"{error}"
            ) from error

    def _find(self, name: str) -> EntryPoint:
        found = list(_entry_points().select(group=self.group, name=name))
        if not found:
            advice = ", not even the built-in ones, so reinstall Sadik" if self.has_built_ins else ""
            names = ", ".join(self.names()) or f"none{advice}"
            raise InvalidRequest(f"unknown {self.noun} {name!r}; available: {names}")
        if len({point.value for point in found}) > 1:
            packages = " and ".join(sorted(map(_package, found)))
            raise InvalidRequest(f"the packages {packages} each provide a {self.noun} {name!r}; remove one")
        return found[0]


ENGINES: Final = PartGroup("sadik.engines", "storage engine")
HASHES: Final = PartGroup("sadik.hashes", "hash")
TRANSPORTS: Final = PartGroup("sadik.transports", "transport")
PLACEMENTS: Final = PartGroup("sadik.placements", "placement")
RESOLVERS: Final = PartGroup("sadik.resolvers", "resolver")
POLICIES: Final = PartGroup("sadik.policies", "policy", has_built_ins=False)


class Parts(NamedTuple):
    """The groups in which one node looks up the names in its options."""

    engines: PartGroup = ENGINES
    hashes: PartGroup = HASHES
    placements: PartGroup = PLACEMENTS
    transports: PartGroup = TRANSPORTS


INSTALLED: Final = Parts()
_CUSTOM: Final = "custom"


def name_parts(options: Mapping[str, Any]) -> tuple[dict[str, Any], Parts]:
    """Replace the objects among the options ``engine``, ``hash`` and ``placement`` by names.

    Data directories store these names, so they must never change.

    Returns:
        A copy of all options, and the groups in which the names stand for the objects.
    """
    named, groups = dict(options), {"engine": ENGINES, "hash": HASHES, "placement": PLACEMENTS}
    for option, group in groups.items():
        if callable(part := options.get(option)):
            # The class name keeps another engine from opening the directory. A hash has a check value.
            name = getattr(part, "__name__", _CUSTOM).lower().strip("_") if group is ENGINES else _CUSTOM
            named[option], groups[option] = name, group.with_part(name, part)
    return named, Parts(groups["engine"], groups["hash"], groups["placement"])


def rescan() -> None:
    """Look for packages again. A process otherwise looks once."""
    _entry_points.cache_clear()


@cache
def _entry_points() -> EntryPoints:
    # The import takes some 20 ms, and most commands of the command line need no part.
    from importlib.metadata import EntryPoints, entry_points

    groups = (ENGINES, HASHES, TRANSPORTS, PLACEMENTS, RESOLVERS, POLICIES)
    installed = entry_points()
    return EntryPoints(point for part_group in groups for point in installed.select(group=part_group.group))


def _package(point: EntryPoint) -> str:
    return point.module if point.dist is None else point.dist.name
