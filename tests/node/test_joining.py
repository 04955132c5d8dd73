"""A new node takes its cluster's identity from a seed, and warns if its disk may just be missing."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from sadik.config import NodeConfig, StorageConfig
from sadik.errors import Unavailable
from sadik.members.bootstrap import JoinAnswer
from sadik.node import identity, joining
from sadik.node.environment import Environment
from sadik.settings import Address
from tests.network import run


@pytest.fixture
def links(monkeypatch):
    links = Mock(start=AsyncMock(), stop=AsyncMock())
    monkeypatch.setattr(Environment, "stream_links", lambda *arguments: links)
    monkeypatch.setattr(joining, "Peers", Mock())
    return links


@pytest.fixture
def join(tmp_path, monkeypatch, links):
    def join(answer, engine="log", **options):
        monkeypatch.setattr(joining, "join", AsyncMock(return_value=answer))
        config = NodeConfig(
            node_id="n1",
            data_directory=str(tmp_path / "data"),
            seed_nodes=(Address("127.0.0.1", 1),),
            storage=StorageConfig(engine=engine),
            **options,
        )
        return run(joining.join_cluster(config, Environment(worker=None)))

    return join


@pytest.mark.parametrize("other_seeds", [0, 2])
def test_a_founder_waits_for_a_layout_if_other_seeds_wait_with_it(join, links, other_seeds):
    record, stored = join(other_seeds)
    assert (record.await_layout, stored) == (bool(other_seeds), {})
    assert (links.start.await_count, links.stop.await_count) == (1, 1)


def test_only_a_node_without_an_identity_asks_its_seeds(join, tmp_path):
    join(0, "memory")
    assert not (tmp_path / "data").exists()
    join(0)
    (tmp_path / "data" / identity.FILE_NAME).touch()
    assert join(0) == (None, {})
    assert join(0, "memory") != (None, {})


@pytest.mark.parametrize(
    ("engine", "state", "warns"),
    [("log", "alive", True), ("log", "left", False), ("log", None, False), ("memory", "alive", False)],
)
def test_a_known_member_with_an_empty_directory_warns(join, monkeypatch, caplog, engine, state, warns):
    founder, _ = join(0)
    shared = {name: getattr(founder, name) for name in ("cluster", "cluster_id", "partitions", "hash")}
    monkeypatch.setattr(joining, "open_members", lambda stored: {"n1": state and Mock(state=state)})
    caplog.set_level("WARNING", "sadik.process")
    record, _ = join(Mock(JoinAnswer, **shared), engine)
    assert record.cluster_id == founder.cluster_id
    assert ("not mounted" in caplog.text) == warns


def test_node_logs_once_why_it_waits_for_a_caller_that_has_gone(monkeypatch, caplog):
    monkeypatch.setattr(joining, "ask_to_join", AsyncMock(side_effect=Unavailable("no link")))
    monkeypatch.setattr(joining, "_POLL_S", 0.001)
    callers = [Mock(node="n2", cluster_id="other")]
    caplog.set_level("WARNING", "sadik.process")

    async def wait():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(joining._rejoin("n1", Mock(), callers, until_s=0), 0.2)

    run(wait())
    assert caplog.text.count("still waiting for n2") == 1
