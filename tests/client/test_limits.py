"""Limits of a client: positive numbers, and an object of their own."""

from __future__ import annotations

from dataclasses import fields

import pytest

from sadik.client import Client, Limits
from sadik.errors import InvalidRequest


def test_limits_are_an_object_of_their_own():
    with pytest.raises(InvalidRequest, match="limits must be a Limits object, not dict"):
        Client(["127.0.0.1:1"], limits={"timeout_ms": 5})


@pytest.mark.parametrize("name", [item.name for item in fields(Limits)])
@pytest.mark.parametrize("value", [0, -1, 1.5, True, "1", None])
def test_limit_that_is_no_positive_number_is_refused_by_name(name, value):
    """A time of 0 would be an error of every call, far from its cause."""
    with pytest.raises(InvalidRequest, match=f"{name} must be a positive whole number"):
        Limits(**{name: value})
    assert getattr(Limits(**{name: 1}), name) == 1
