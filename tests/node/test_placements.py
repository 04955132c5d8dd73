"""Placement strategies of a running cluster: their validation, changes and documents."""

from __future__ import annotations

import base64
import logging
from dataclasses import replace

import numpy as np
import pytest

from sadik.config import NodeConfig
from sadik.errors import InvalidRequest
from sadik.hashing import Ring
from sadik.members.placements import Placement
from tests.node.cluster import Cluster, run

TOKENS = {"action": "placement", "placement": "tokens", "vnodes": 4}


async def commit(cluster, change) -> None:
    operator = cluster.node("n1").administration
    await operator.commit((await operator.stage(change))["version"], force=False)
    await cluster.wait_until(cluster.is_settled)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"placement": "ring"}, "unknown placement 'ring'; available: balanced, copysets, tokens"),
        ({"vnodes": 8}, "--vnodes requires --placement tokens"),
        ({"placement": "tokens", "vnodes": 1025}, "vnodes"),
    ],
)
def test_wrong_options_are_refused(options, text):
    with pytest.raises(InvalidRequest, match=text):
        NodeConfig(**options)


def test_changed_placement_survives_a_restart_with_other_options(caplog):
    async def scenario():
        async with Cluster(4, engine="log") as cluster:
            await commit(cluster, TOKENS)
            await commit(cluster, {"action": "placement", "vnodes": 2})
            cluster.configs["n1"] = replace(cluster.configs["n1"], placement="copysets")
            cluster.crash("n1")
            with caplog.at_level(logging.WARNING, "sadik.members"):
                await cluster.restart("n1")
            assert cluster.node("n1").members.state.layout.placement == Placement("tokens", 2)

    run(scenario())
    assert "already uses tokens with 2 vnodes, not copysets with 3 vnodes" in caplog.text


def test_documents_show_the_tokens_of_the_ring():
    async def scenario():
        async with Cluster(4) as cluster:
            operator = cluster.node("n2").administration
            assert (await operator.tokens())["tokens"] == ""
            await commit(cluster, TOKENS)
            assert [node["tokens"] for node in operator.layout()["nodes"]] == [4] * 4
            document, ring = await operator.tokens(), Ring.from_nodes(cluster.names, 4)
            assert np.frombuffer(base64.b64decode(document["tokens"]), "<u8").tolist() == ring.tokens.tolist()
            assert np.frombuffer(base64.b64decode(document["owners"]), "<u2").tolist() == ring.owners.tolist()

    run(scenario())


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"action": "placement"}, "requires 'placement' or 'vnodes'"),
        ({**TOKENS, "node": "n1"}, "unknown field 'node' in a change of the placement"),
        ({"action": "leave", "node": "n1", "vnodes": 3}, "unknown field 'vnodes' in a change of the layout"),
        ({"action": "placement", "vnodes": 3}, "balanced placement strategy does not support vnodes"),
        ({"action": "placement", "placement": "ring"}, "available: balanced, copysets, tokens"),
    ],
)
def test_a_wrong_change_is_not_staged(change, text):
    async def scenario():
        async with Cluster(1) as cluster:
            with pytest.raises(InvalidRequest, match=text):
                await cluster.node("n1").administration.stage(change)
            assert cluster.node("n1").members.state.staged == ()

    run(scenario())
