"""A restore adds the users and settings that a cluster has never had, and changes no others."""

from __future__ import annotations

import json
import logging
from contextlib import contextmanager
from unittest.mock import patch

import msgspec
import pytest

from sadik.api import logins
from sadik.api.http import routing
from sadik.errors import StorageFull
from sadik.features.access.users import Account, UserRegistry
from sadik.sim.runtime.loop import in_steps
from tests.api.http.socketless import JSON, ask
from tests.cli.virtual import sadik
from tests.network import ScriptedLoop
from tests.node.cluster import Cluster

EVENTS = "notify-keyspace-events"


class Site:
    """A cluster with a secret, and its operator."""

    def __init__(self, step, nodes, secret):
        self.step, self.nodes, self.secret = step, nodes, secret

    def __call__(self, *words):
        login = ["--secret-file", str(self.secret)] if self.secret else []
        result = sadik(self.step, self.nodes, *map(str, words), *login)
        self.step(self.nodes.pass_s(0.5))
        return result

    def order(self, action, name, **fields):
        body = json.dumps({"action": action, "name": name, **fields}).encode()
        login = {"Authorization": f"Bearer {self.secret.read_text()}"}
        answer = self.step(ask(self.nodes, "n1", "POST", "/v1/users", JSON | login, body))
        assert answer.status == 200, answer.body
        self.step(self.nodes.pass_s(0.5))
        return answer.json()

    def status(self, token, method, path):
        """The status of a user's request at the last node."""
        headers, body = {"Authorization": f"Bearer {token}", **JSON}, None if method == "GET" else b"{}"
        return self.step(ask(self.nodes, self.last.id, method, path, headers, body)).status

    @property
    def last(self):
        return self.nodes.node(self.nodes.names[-1])

    @property
    def users(self):
        return [account.name for account in self.last.users.accounts()]


async def started(size, seed, secret):
    return await Cluster(size, engine="log", seed=seed, secret=secret).__aenter__()


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(logins, "_COST", 2)
    with in_steps(ScriptedLoop) as step:

        @contextmanager
        def running(size, seed, has_secret=True):
            (secret := tmp_path / f"secret-{seed}").write_text(f"secret{seed}" * 5)
            nodes = step(started(size, seed, secret.read_bytes() if has_secret else None))
            try:
                yield Site(step, nodes, secret if has_secret else None)
            finally:
                step(nodes.close())

        yield running


@pytest.fixture
def backups(site, tmp_path):
    """Backups from before and after the removal of the user `left`, and the token of `shop`."""
    with site(2, 1) as old:
        token = old.order("add", "shop", write=["0"], password="long password", new_token=True)["token"]
        old.order("add", "left")
        old.order("add", "prometheus", read=["*"])
        old.step(old.last.settings.change(EVENTS, "xE"))
        assert old("backup", tmp_path / "monday").code == 0
        old.order("remove", "left")
        assert old("backup", tmp_path / "tuesday").code == 0
    return tmp_path / "monday", tmp_path / "tuesday", token


def test_a_new_cluster_with_another_secret_gets_users_tokens_and_settings(site, backups, caplog):
    monday, tuesday, token = backups
    with site(4, 2) as new, caplog.at_level(logging.INFO, "sadik.audit"):
        result = new("restore", tuesday)
        assert (result.code, result.err) == (0, "")
        assert result.out.splitlines()[1:] == [
            "users prometheus, shop restored",
            f"setting {EVENTS} restored",
        ]
        assert (new.users, new.last.settings.get(EVENTS)) == (["prometheus", "shop"], "xE")
        assert new.step(new.nodes.server("n4").logins.log_in(b"shop", b"long password", "")).name == "shop"
        requests = (("PUT", "/v1/kv/0/k"), ("PUT", "/v1/kv/1/k"), ("POST", "/v1/restore/config"))
        assert [new.status(token, *request) for request in requests] == [204, 403, 403]
        (logged,) = [record.facts for record in caplog.records if "restore/config" in record.getMessage()]
        assert (logged["given"]["users_added"], "users" in logged["given"]) == (["prometheus", "shop"], False)
        # An older backup does not bring back a user that the newer one knows as removed.
        assert "user left left out: removed from this cluster" in new("restore", monday).err
        assert new.users == ["prometheus", "shop"]


def test_the_clusters_own_backup_undoes_no_change_of_users_or_settings(site, tmp_path):
    with site(2, 1) as cluster:
        token = cluster.order("add", "shop", write=["0"], new_token=True)["token"]
        cluster.step(cluster.last.settings.change(EVENTS, "xE"))
        backup = tmp_path / "monday"
        assert cluster("backup", backup).code == 0
        cluster.order("set", "shop", write=[], new_token=True)
        cluster.step(cluster.last.settings.change(EVENTS, ""))
        result = cluster("restore", backup, "--users")
        assert ("user shop unchanged" in result.err, f"setting {EVENTS} unchanged" in result.err) == (
            True,
            True,
        )
        assert (cluster.status(token, "GET", "/v1/status"), cluster.last.settings.get(EVENTS)) == (401, "")
        cluster.order("remove", "shop")
        assert "user shop left out: removed" in cluster("restore", backup, "--users", "--all").err
        assert cluster.users == []


def test_users_that_are_left_out_are_named_with_the_remedy(site, backups):
    _, tuesday, _ = backups
    with site(1, 2, has_secret=False) as new:
        assert "users prometheus, shop left out: the cluster has no secret" in new("restore", tuesday).err
    with site(1, 3) as new:
        with patch.dict(routing._FIXED_ROUTES) as routes:
            del routes[b"/v1/restore/config"]
            assert f"setting {EVENTS} left out: the node runs an older" in new("restore", tuesday).err
        assert "left out: --no-users" in new("restore", tuesday, "--no-users").err
        new.order("add", "shop", read=["1"])
        before = new.last.users.account("shop")
        result = new("restore", tuesday)
        assert "user prometheus left out: the cluster already has users. Use --users" in result.err
        assert (result.code, new.users) == (0, ["shop"])
        assert "user shop unchanged" in new("restore", tuesday, "--users").err
        assert (new.users, new.last.users.account("shop")) == (["prometheus", "shop"], before)


def test_an_interrupted_restore_continues_and_loses_to_unseen_changes(site, backups):
    monday, _, _ = backups
    put = UserRegistry.put

    def full_at_shop(users, account):
        if account.name == "shop":
            raise StorageFull("the disk is full")
        return put(users, account)

    async def merge_removal(users):
        """A node that was cut off has added and removed this user, at any time."""
        users.merge(msgspec.msgpack.encode([Account("shop", 1, removed=True)]))

    with site(1, 2) as new:
        with patch.object(UserRegistry, "put", full_at_shop):
            assert (new("restore", monday).code, new.users) == (1, ["left", "prometheus"])
        assert (new("restore", monday).code, new.users) == (0, ["left", "prometheus", "shop"])
        new.step(merge_removal(new.last.users))
        assert new.users == ["left", "prometheus"]
