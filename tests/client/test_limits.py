"""Validation of a client's ``Limits``."""

from __future__ import annotations

from dataclasses import fields

import pytest

from sadik.client import Client, Limits
from sadik.errors import InvalidRequest


def test_limits_must_be_a_limits_object():
    with pytest.raises(InvalidRequest, match="limits must be a Limits object, not dict"):
        Client(["127.0.0.1:1"], limits={"timeout_ms": 5})


@pytest.mark.parametrize("name", [item.name for item in fields(Limits)])
@pytest.mark.parametrize("value", [0, -1, 1.5, True, "1", None])
def test_limit_that_is_not_a_positive_integer_is_refused(name, value):
    """A timeout of 0 would make every call fail, far from the cause."""
    with pytest.raises(InvalidRequest, match=f"{name} must be a positive whole number"):
        Limits(**{name: value})
    assert getattr(Limits(**{name: 1}), name) == 1
