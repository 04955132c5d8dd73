"""Parses and injects the faults of a setting, such as ``crash:3`` or ``split:2@5-65``.

The syntax is ``KIND[:SIZE][@BEGIN[-END]]``, with times in seconds since the start of the load. A fault
affects the last SIZE nodes, or the last SIZE sites for ``cut``. ``split`` is a network partition between
these nodes and the rest.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from sadik.errors import InvalidRequest
from sadik.sim.fault_names import known_name
from sadik.sim.nodes.node import SimNode
from sadik.sim.testbed import Testbed

NO_FAULT: Final = "none"
_SECONDS: Final = r"([0-9]{1,8}(?:\.[0-9]+)?)s?"
_KINDS: Final = ("kill", "stop", "freeze", "split", "cut")
_WORD: Final = re.compile(rf"([a-z]+)(?::([0-9]{{1,3}}))?(?:@{_SECONDS}(?:-{_SECONDS})?)?")
_BEGIN_AT: Final = 0.25
"""By default a fault begins after this share of the load."""


class PlannedFault(NamedTuple):
    """A fault of ``size`` nodes or sites. Without an end it lasts until the last request is answered."""

    kind: str
    size: int
    begin_s: float
    end_s: float | None

    @property
    def silenced(self) -> int:
        """The number of nodes that serve no clients during the fault."""
        return 0 if self.kind in ("split", "cut") else self.size

    async def switch(self, bed: Testbed, nodes: Sequence[SimNode], *, ends: bool) -> None:
        """Begin or end the fault."""
        affected = nodes[-self.size :]
        if self.kind == "cut":
            bed.cut(range(bed.sites - self.size, bed.sites), heal=ends)
        elif self.kind == "split":
            others = [node for node in bed.nodes if node not in affected]
            bed.cut_one_way(affected, others, heal=ends)
            bed.cut_one_way(others, affected, heal=ends)
        elif ends and self.kind != "freeze":
            await bed.cluster.wait_until(lambda: not any(node.alive for node in affected), "nodes stop", 60)
            await bed.together(*map(bed.start, affected))
        else:
            for node in affected:
                {"kill": node.kill, "stop": node.stop, "freeze": node.resume if ends else node.pause}[
                    self.kind
                ]()


def faults_of(text: str, nodes: int, sites: int, seconds: float) -> list[PlannedFault]:
    """Parse faults that are joined by ``+``, for a cluster and a load. Raises InvalidRequest."""
    faults = []
    for word in () if text == NO_FAULT else text.replace(" ", "").split("+"):
        if not (found := _WORD.fullmatch(word)) or (kind := known_name(found[1], _KINDS)) not in _KINDS:
            raise InvalidRequest(
                f"invalid fault {word!r}: expected none, or crash, stop, pause, split or cut, as in "
                "split:3@5-65"
            )
        begin_s, end_s = float(found[3] or _BEGIN_AT * seconds), float(found[4]) if found[4] else None
        fault = PlannedFault(kind, int(found[2] or 1), begin_s, end_s)
        field, most = ("sites", sites) if fault.kind == "cut" else ("nodes", nodes)
        if not 0 < fault.size < most:
            raise InvalidRequest(
                f"invalid fault {word}: expected a size of at least 1 and less than {field}={most}"
            )
        if not begin_s < (seconds if end_s is None else end_s) <= seconds:
            raise InvalidRequest(
                f"invalid fault {word}: expected start < end <= {seconds:g} s (the run's seconds times "
                "--effort)"
            )
        faults.append(fault)
    if any(earlier.end_s is None or earlier.end_s > later.begin_s for earlier, later in pairwise(faults)):
        raise InvalidRequest(f"overlapping faults in {text}")
    return faults


async def strike(bed: Testbed, nodes: Sequence[SimNode], faults: Sequence[PlannedFault]) -> None:
    """Begin each fault at its time, and end those that have an end."""
    began_s = bed.now_s
    for fault in faults:
        for ends, at_s in ((False, fault.begin_s), (True, fault.end_s)):
            if at_s is not None:
                await bed.sleep(max(0, began_s + at_s - bed.now_s))
                await fault.switch(bed, nodes, ends=ends)
