"""Isolates a node from errors in a user's policy."""

from __future__ import annotations

import logging
import reprlib
from collections.abc import Callable
from typing import Any

from sadik.errors import InvalidRequest

log = logging.getLogger("sadik.policies")


class PolicyGuard:
    """Calls a policy until it first raises an exception or returns an invalid result."""

    def __init__(self, policy: object) -> None:
        self._policy = policy
        self.has_failed = False

    def call(self, method: str, *arguments: object, valid: Callable[[Any], bool] | None = None) -> Any:
        """Return the method's result, or None if the policy has failed and the default applies."""
        if self.has_failed:
            return None
        name = type(self._policy).__name__
        try:
            result = getattr(self._policy, method)(*arguments)
            if valid is not None and not valid(result):
                raise InvalidRequest(f"{name}.{method} returned an invalid result: {reprlib.repr(result)}")
        except Exception:
            self.has_failed = True
            log.exception("policy %s failed in %s, and is disabled until the node restarts", name, method)
            return None
        return result
