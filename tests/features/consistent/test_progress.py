"""The error of an unconfirmed request names the voters that keep it from a majority."""

from __future__ import annotations

import asyncio

from sadik.features.consistent.voting import Voter
from tests.features.consistent.harness import call, replicas_of, strong_cluster, term_of
from tests.node.cluster import run


def error_of_closing(term):
    errors = []
    term.confirm(errors.append, 1 << 62)
    term.close("a test")
    return errors[0]


def test_a_request_whose_round_was_never_sent_has_no_majority():
    async def scenario():
        async with strong_cluster(3) as cluster:
            error = error_of_closing(term_of(cluster, b"k"))
            assert (error.received, error.required, len(error.reasons)) == (0, 2, 3)

    run(scenario())


def test_a_membership_change_reports_the_set_that_lacks_its_majority():
    async def scenario():
        async with strong_cluster(3) as cluster:
            term, (leader, *followers) = term_of(cluster, b"k"), replicas_of(cluster, b"k")
            (old,) = term.cursor.voters
            cluster.cut(leader)
            term._change_voters((old, (Voter(leader, term.hard_state.incarnation),)))
            request = asyncio.ensure_future(call(cluster, leader, "GET", "k"))
            await cluster.pass_s(0.05)
            error = error_of_closing(term)
            assert (error.received, error.required) == (1, 2)
            assert {node for node, _ in error.reasons} == {*followers}
            await request

    run(scenario())
