"""An expiry is confirmed once all live primaries, which must be a majority, have been read and merged."""

from __future__ import annotations

from types import SimpleNamespace

import numpy as np
import pytest

from sadik.errors import Unavailable
from sadik.features.collections.expiry_confirmation import ExpiryConfirmer
from sadik.kernels import batch as columns
from tests.node.garbage_collection.crafted import HOUR, Replica, head, set_of


class Confirmation:
    """A request for one key that has four replicas."""

    def __init__(self, live):
        self.node, self.outcomes, self.updates = Replica(), [], self
        targets = SimpleNamespace(n=4, primaries=np.array([range(4)]))
        self.view = SimpleNamespace(targets=lambda *_: targets, partition_of=lambda digest: 0)
        self.view.sites, self.view.up = [0] * 4, [number < live for number in range(4)]
        keys = [self.node.plant(head(10, 50))]
        self.done([], ExpiryConfirmer(self, self.node.store).confirm(keys, self.done))

    def done(self, confirmed, failed):
        self.outcomes += [True] * len(confirmed) + [False] * len(failed)

    def deadline_ns(self):
        return 0

    def read(self, records, options, deadline_ns, on_read, on_refusal):
        self.options, self.on_read, self.on_refusal = options, on_read, on_refusal


def test_half_of_the_primaries_confirm_nothing():
    assert Confirmation(2).outcomes == [False]


@pytest.mark.parametrize("live", [3, 4])
def test_all_live_primaries_must_answer(live):
    confirmation = Confirmation(live)
    confirmation.on_refusal(Unavailable("overloaded"))
    assert (confirmation.options.r, confirmation.options.pr, confirmation.outcomes) == (live, live, [False])


@pytest.mark.parametrize(
    ("errors", "routing", "newer", "is_confirmed"),
    [
        ([], None, [], True),
        ([], None, [head(20, HOUR)], True),
        ([], None, [head(HOUR)], False),
        ([0], None, [], False),
        ([], columns.END, [], False),
    ],
    ids=["same", "later expiry", "refused merge", "error", "unread"],
)
def test_an_answer_counts_once_it_is_merged(errors, routing, newer, is_confirmed):
    confirmation = Confirmation(3)
    confirmation.on_read(
        SimpleNamespace(batch=SimpleNamespace(errors=errors, routing=[routing])), {0: set_of(*newer)}
    )
    assert (confirmation.outcomes, confirmation.node.values()[1:]) == ([is_confirmed], newer * is_confirmed)
