"""Generated requests for counters and collections, run against a node."""

from __future__ import annotations

import pytest

from sadik.sim.clients.changes import KEYS, TypedRequest, command_of, draw_change, take_reply
from sadik.sim.nodes.cluster import SimCluster
from sadik.sim.shape import Shape
from tests.sim.machines import ask, client, play


def test_every_generated_change_is_valid_for_the_type_of_its_key() -> None:
    """A read also returns the result of the preceding changes."""

    async def scenario(cluster: SimCluster) -> None:
        sim_client = client(cluster)
        applied: dict[tuple[bytes, bytes], TypedRequest] = {}
        for verb in ("add", "add", "remove", "look"):
            for index in range(4 * KEYS):
                change = await ask(cluster, sim_client, sim_client.change(0, verb, index))
                assert change.outcome == "done", (command_of(change), change.reason)
                if verb != "look":
                    assert change.found in ((-1,) if change.verb == "add" else (1,))
                    applied[change.key, change.element] = change
                    continue
                left = {element for key, element in applied if key == change.key and element}
                assert {element for element, _ in change.shown} == (set() if left else {b""})
        for key in range(KEYS):
            assert (await ask(cluster, sim_client, sim_client.change(0, "reset", key))).outcome == "done"
            (look,) = [await ask(cluster, sim_client, sim_client.change(0, "look", key))]
            assert [value for _, value in look.shown] in ([], [b"0"])

    play(Shape(nodes=1, n=1), scenario)


def test_increments_and_scores_of_one_run_are_different() -> None:
    """Otherwise a checker could not tell which of them a total lacks."""
    amounts = [draw_change(0, "n1", 0.0, "add", 0, number).value for number in range(100)]
    assert len({abs(int(amount)) for amount in amounts}) == 100
    assert any(int(amount) < 0 for amount in amounts)


@pytest.mark.parametrize(
    ("index", "reply", "shown"),
    [
        (0, None, ()),
        (0, b"-3", ((b"", b"-3"),)),
        (1, {b"e0"}, ((b"e0", b""),)),
        (2, {b"n1": b"5"}, ((b"n1", b"5"),)),
        (3, [[b"e1", 2.0]], ((b"e1", b"2"),)),
    ],
)
def test_reply_is_recorded_as_elements_and_their_values(index: int, reply: object, shown: object) -> None:
    look = draw_change(0, "n1", 0.0, "look", index, 0)
    take_reply(look, reply)
    assert look.shown == shown
