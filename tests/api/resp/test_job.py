"""Budgets for replies: what is too long is refused before it is made, not after."""

from __future__ import annotations

from typing import Any, cast

import pytest

from sadik.api.resp.job import Job, ReplyBudget
from sadik.errors import LimitReached


def test_budget_ends_with_the_reply_that_uses_it_up() -> None:
    """That one is there already; the next command does not run."""
    budget = ReplyBudget(20)
    job = Job(cast(Any, None), cast(Any, None), lambda reply: None, 0, budget)
    job.charge(bytes(9))
    budget.check()
    job.charge(bytes(100))
    with pytest.raises(LimitReached, match="exceeds the output limit"):
        budget.check()


def test_command_without_a_budget_is_not_counted() -> None:
    job = Job(cast(Any, None), cast(Any, None), lambda reply: None, 0)
    job.charge(bytes(100))
    assert job.budget is None
