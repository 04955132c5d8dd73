"""Which nodes could have responded to a request, according to the fault timeline."""

from __future__ import annotations

import pytest

from sadik.sim.checkers.oracle import Oracle
from sadik.sim.checkers.reach import ReachableNodes
from sadik.sim.history import Fault, Run
from tests.sim.checkers.model_store import FIVE, WALL_MS, ModelStore, found

EARLY_MS = WALL_MS - 500
"""A time at which the nodes run and no request has been sent."""


@pytest.mark.parametrize(
    ("faults", "wrong"),
    [
        ([Fault("crash", EARLY_MS, nodes=("n1",))], False),
        ([Fault("crash", EARLY_MS, nodes=("n1",)), Fault("pause", EARLY_MS, nodes=("n2",))], True),
        (
            [
                Fault("crash", EARLY_MS, nodes=("n1",)),
                Fault("crash", EARLY_MS, WALL_MS, nodes=("n2",)),
            ],
            False,
        ),
        ([Fault("split", EARLY_MS, nodes=("n4", "n1"), others=("n2", "n3", "n5"))], True),
        ([Fault("split", EARLY_MS, nodes=("n2", "n3", "n5"), others=("n1", "n4"))], True),
        ([Fault("split", EARLY_MS, nodes=("n4",), others=("n1", "n2"))], False),
    ],
)
def test_acknowledgement_by_more_primaries_than_were_reachable_is_reported(
    faults: list[Fault], wrong: bool
) -> None:
    """The acknowledgement does not name its replicas.

    A fourth node may forward the write to a third one that reaches two primaries.
    """
    store = ModelStore(FIVE)
    store.write(pw=2, node="n4").primaries = ()
    history = store.finish()
    assert found(history, "Q3") == []
    for fault in faults:
        history.add(fault)
    assert bool(found(history, "Q3")) is wrong


def test_restart_ends_a_fault_early() -> None:
    """The end of another fault has restarted the node."""
    store = ModelStore(FIVE)
    write = store.write()
    history = store.history
    history.add(Fault("pause", EARLY_MS, nodes=("n1",)))
    history.runs = [Run("n1", EARLY_MS - 9)]
    assert ReachableNodes(Oracle(history), write).down == {"n1"}
    history.add(Run("n1", EARLY_MS + 9))
    assert ReachableNodes(Oracle(history), write).down == set()


def test_one_way_partition_blocks_either_the_request_or_the_response() -> None:
    store = ModelStore(FIVE)
    write = store.write(node="n1")
    store.history.add(Fault("split", EARLY_MS, nodes=("n2",), others=("n1",)))
    reach = ReachableNodes(Oracle(store.history), write)
    assert not reach.linked("n1", "n2")
    assert not reach.linked("n2", "n1")
    assert reach.linked("n2", "n3")
    # A third node that reaches both may coordinate, if there is one.
    assert reach.most(("n1", "n2"), FIVE.nodes) == 2
    assert reach.most(("n1", "n2"), ("n1", "n2")) == 1
