"""In a strongly consistent bucket, a write is in flight only with commands that one leader orders."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from sadik.commands.execution.ordering import PipelineStages


def job(keys="", node=None, writes=True):
    return Mock(keys=list(keys), node=node, writes=writes)


@pytest.mark.parametrize(
    ("first", "second", "is_one_subcommand_group", "together"),
    [
        (job("a"), job("a"), False, True),
        (job("a"), job("b"), False, False),
        (job("ab"), job("a"), False, False),
        (job("a"), job("b"), True, True),
        (job("a"), job(), True, False),
        (job("a"), job("b", writes=False), False, False),
        (job("a", writes=False), job("b", writes=False), False, True),
        (job("a", "n2"), job("b", "n2"), False, True),
        (job("a", "n2"), job("b", "n3"), False, False),
    ],
)
def test_commands_that_may_run_together(first, second, is_one_subcommand_group, together):
    replication = Mock(
        is_one_subcommand_group=lambda bucket: is_one_subcommand_group,
        subcommand_group=lambda bucket, key: key,
    )
    stages = PipelineStages(replication, None)
    assert [stages.accepts(first), stages.accepts(second)] == [True, together]
