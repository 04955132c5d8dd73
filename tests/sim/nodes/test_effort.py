"""An event loop turn that touches too many entries fails the run, and the violation names the code."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from sadik.commands.handlers import sadik_commands
from sadik.sim.nodes import effort
from sadik.sim.nodes.effort import KEYS_PER_ITEM, KEYS_READ, TOUCHED_MAX, CountingDict, TurnCounter
from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run import run_plan
from sadik.sim.runtime.loop import Process, VirtualLoop


def test_touches_are_counted_per_turn_and_reported_once() -> None:
    loop, reports = VirtualLoop(), list[str]()
    process = Process("n1.1")
    counted = TurnCounter(loop, process, reports.append)
    table = CountingDict({number: number for number in range(TOUCHED_MAX)}, counted.touch, "buckets")

    def walk(times: int) -> None:
        for _ in range(times):
            assert list(table) == list(table.values())

    process.context.run(walk, 3)
    assert counted.most == 0, "it does not serve yet"
    counted._is_counting = True
    walk(3)
    assert counted.most == 0, "code outside the process is not counted"
    process.context.run(lambda: sum(table.keys()))
    assert (counted.most, reports) == (TOUCHED_MAX, [])
    loop.turns += 1
    process.context.run(counted.touch, KEYS_READ, KEYS_PER_ITEM * TOUCHED_MAX)
    assert not reports
    process.context.run(walk, 3)
    assert len(reports) == 1
    assert reports[0].startswith(
        f"one event loop turn of n1.1 touches {KEYS_PER_ITEM * TOUCHED_MAX} keys read, "
    )
    loop.close()


def test_a_request_that_walks_through_all_buckets_fails_a_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """The limit is lowered to suit a small number of buckets. The seed is clean unless a request scans
    them."""
    monkeypatch.setattr(effort, "TOUCHED_MAX", 1200)
    plan = draw_plan(1, "calm", nodes=3, operations=20)
    plan = replace(plan, shape=replace(plan.shape, crowd=1300))
    assert run_plan(plan).violations == []

    # Batches leave the puts to their handler, whose frame the report can name.
    monkeypatch.setattr("sadik.node.node.ContextOperations", lambda *_: SimpleNamespace(run=lambda *_: None))
    write = sadik_commands._write

    def scanning_write(call: Any, *rest: Any) -> Any:
        assert all(bucket.name for bucket in call.server.node.store.buckets.by_name.values())
        return write(call, *rest)

    monkeypatch.setattr(sadik_commands, "_write", scanning_write)
    found = run_plan(plan).violations
    assert found
    assert {violation.invariant for violation in found} == {"L2"}
    assert "buckets" in found[0].text
    assert "commands.handlers.sadik_commands." in found[0].text
