"""Makes a failed test of a conformance suite name the rule that the plug-in breaks.

Each suite lists its rules in an enum ``Rule``. ``docs/study/extending.md`` states them in the same words.
"""

from __future__ import annotations

from contextlib import ContextDecorator

import pytest


class BrokenRule(AssertionError):
    """A plug-in has failed a test. The message names the rule, followed by the original failure."""


class checks(ContextDecorator):
    """Decorates a test or encloses a block, and turns any failure in it into ``BrokenRule``."""

    def __init__(self, *rules: str) -> None:
        self._rules = rules

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        __tracebackhide__ = True
        # A ``BrokenRule`` comes from an inner block, which has named a more specific rule.
        if isinstance(error, (Exception, pytest.fail.Exception)) and not isinstance(error, BrokenRule):
            which = "this rule" if len(self._rules) == 1 else "one of these rules"
            cause = f"{type(error).__name__}: {error}"
            raise BrokenRule(f"the plug-in breaks {which}: {' '.join(self._rules)}\n{cause}") from error
