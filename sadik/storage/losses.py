"""Detects that an engine has lost data, cheaply enough for a node to check after each read.

This module is compiled (``losses.pxd``).
"""

from __future__ import annotations

from sadik.storage.engine import Engine
from sadik.storage.log_engine import LogEngine


class LossWatch:
    """Compares ``Engine.losses`` with its value at the latest ``accept``."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        # The log has the count in a C field, which needs no lookup.
        self._log = engine._log if type(engine) is LogEngine else None
        self.accept()

    def has_new_losses(self) -> bool:
        """Whether the engine has lost data since the latest ``accept``."""
        return (self._engine.losses if self._log is None else self._log.losses) != self._known

    def accept(self) -> None:
        self._known = self._engine.losses
