"""Conformance suites, one module per kind of plug-in. Import them from ``sadik.testing``.

A package subclasses a suite, and sets ``name`` to the name of its entry point.
"""

from __future__ import annotations

import pytest

from sadik.testing import _SUITES

# A failed assertion then shows its values, as in a test file.
pytest.register_assert_rewrite(*(f"{__name__}.{module}" for module in _SUITES.values()))
