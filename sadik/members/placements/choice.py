"""The choice of a placement, as a layout names it."""

from __future__ import annotations

import re
from typing import Any, Final

import msgspec

from sadik.config import VNODES_MAX
from sadik.errors import InvalidRequest
from sadik.parts import PLACEMENTS, PartGroup

_VNODES_DEFAULT: Final = {"tokens": 256, "copysets": 3}
_NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")


class Placement(msgspec.Struct, frozen=True, array_like=True):
    """The placement of a cluster, as its layout names it. ``chosen`` makes one from options.

    Attributes:
        name: An entry point of ``sadik.placements``.
        vnodes: The number of virtual nodes per node, such as tokens or copysets; 0 for none.
    """

    name: str = "balanced"
    vnodes: int = 0

    @classmethod
    def chosen(
        cls, name: str | None = None, vnodes: int | None = None, placements: PartGroup = PLACEMENTS
    ) -> Placement:
        """An installed placement. None stands for the default placement, and for its default of vnodes.

        Raises:
            InvalidRequest: No such placement is installed, or it cannot have these vnodes.
        """
        name = BALANCED.name if name is None else name
        placements.check(name)
        if vnodes == 0:
            raise InvalidRequest(f"vnodes must be 1 to {VNODES_MAX}, not 0")
        placement = cls(name, vnodes or _VNODES_DEFAULT.get(name, 0))
        placement.check()
        return placement

    def check(self) -> None:
        """Raise ``InvalidRequest`` if no layout may name this placement. It need not be installed."""
        if not _NAME.fullmatch(self.name):
            raise InvalidRequest(
                f"invalid placement strategy name {self.name[:80]!r}: must match {_NAME.pattern}"
            )
        if not (self.name in _VNODES_DEFAULT) <= self.vnodes <= VNODES_MAX:
            raise InvalidRequest(f"vnodes must be 1 to {VNODES_MAX}, not {self.vnodes}")
        if self.vnodes and self.name == BALANCED.name:
            raise InvalidRequest(
                "the balanced placement strategy does not support vnodes: use tokens or copysets"
            )

    def as_document(self) -> dict[str, Any]:
        """The members of a JSON document that name this placement."""
        return {"placement": self.name, **({"vnodes": self.vnodes} if self.vnodes else {})}

    def __str__(self) -> str:
        vnodes = f" with {self.vnodes} vnode{'s' * (self.vnodes > 1)}" if self.vnodes else ""
        return self.name + vnodes


BALANCED: Final = Placement()
"""The default placement."""
