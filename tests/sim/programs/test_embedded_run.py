"""Seeded runs check embedded nodes under faults, and use each of their public calls."""

from __future__ import annotations

import inspect
from functools import wraps

import pytest

from sadik.node import embedded
from sadik.node.embedded import EmbeddedNode, open_node
from sadik.sim.programs import simulate
from tests.sim.programs import clusters
from tests.sim.programs.embedded_run import embedded_run

NOT_USED = {
    "add_retention": "only features call it, and embedded nodes have none that keep records",
}
"""The public calls that no seeded run makes, each with the reason."""


@pytest.mark.deep
@pytest.mark.sadik_seeds(10)
def test_membership_changes_finish_and_keep_data_and_properties(sadik_simulate):
    sadik_simulate(embedded_run)


def public_calls():
    """Return the object that has each public function: the module, the class, or the node's coordinator."""

    async def bound_methods(world):
        async with open_node("a") as node:
            return {name: member for name, member in vars(node._node).items() if inspect.ismethod(member)}

    owners = {name: embedded for name in embedded.__all__ if inspect.isfunction(getattr(embedded, name))}
    owners |= {name: EmbeddedNode for name, _ in inspect.getmembers(EmbeddedNode, inspect.isroutine)}
    owners |= {name: type(method.__self__) for name, method in simulate(bound_methods).items()}
    return {name: owner for name, owner in owners.items() if not name.startswith("_")}


def observed(function, succeeded):
    """Wrap a function, so that its name is added to a set once a call has succeeded."""

    @wraps(function)
    async def coroutine(*arguments, **options):
        result = await function(*arguments, **options)
        succeeded.add(function.__name__)
        return result

    @wraps(function)
    def plain(*arguments, **options):
        result = function(*arguments, **options)
        succeeded.add(function.__name__)
        return result

    return coroutine if inspect.iscoroutinefunction(function) else plain


@pytest.mark.deep
def test_each_public_call_is_made_by_a_seeded_run_or_has_a_reason(monkeypatch):
    owners, succeeded = public_calls(), set()
    assert {"open_node", "get", "stop", "set_properties"} <= owners.keys()
    for name, owner in owners.items():
        monkeypatch.setattr(owner, name, observed(getattr(owner, name), succeeded))
    monkeypatch.setattr(clusters, "open_node", embedded.open_node)
    for seed in range(1, 11):
        simulate(embedded_run, seed=seed)
        if owners.keys() <= {*succeeded, *NOT_USED}:
            break
    assert owners.keys() - succeeded == NOT_USED.keys()
