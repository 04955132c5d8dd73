"""Computes the preference lists of new layouts.

A layout cannot be used without them. Those of a large layout take seconds, so a worker thread computes them.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sadik.env.worker import Done, Work
from sadik.members.layout import Layout
from sadik.members.view import orders_of

AT_ONCE_MAX: Final = 1 << 16
"""Up to this product of nodes and partitions, the event loop computes the lists itself, in some 20 ms.
"""


class PreferenceBuilder:
    """Computes a new layout's preference lists in the worker thread, and reports when they are ready.

    Args:
        layout: The layout that is in use already.
        compute: Does long computations, as ``Worker.compute``.
        on_ordered: Called when another layout has become usable.
    """

    def __init__(
        self, layout: Layout, compute: Callable[[Work, Done], None], on_ordered: Callable[[], None]
    ) -> None:
        self._wanted = self._ordered = layout
        self._compute = compute
        self._on_ordered = on_ordered

    def is_usable(self, layout: Layout) -> bool:
        """Whether a layout can be used now. If not, its lists are being made from now on."""
        if layout.partitions * len(layout.all_nodes) <= AT_ONCE_MAX or layout is self._ordered:
            return True
        if layout is not self._wanted:
            self._wanted = layout
            self._compute(partial(orders_of, layout), lambda error: self._finish(layout))
        return False

    def _finish(self, layout: Layout) -> None:
        self._ordered = layout
        self._on_ordered()
