"""Backup and restore through one address, behind which each request may reach another node."""

from __future__ import annotations

import json
import random
from functools import partial
from unittest.mock import patch

from sadik.cli.backup.member_access import access_to
from sadik.cli.session import CliSession
from sadik.comms.messages import Kind
from sadik.sim.runtime.loop import in_steps
from tests.api.http.socketless import ask, send
from tests.backup.every_kind import client_of, cluster
from tests.cli.virtual import sadik
from tests.commands.nodes import OK
from tests.network import ScriptedLoop

KEYS = [f"key{number}" for number in range(60)]


def run_behind_balancer(step, nodes, *arguments):
    """Run a command behind a load balancer."""
    for name in nodes.running:
        # In these tests, a node serves backup requests only after its first HTTP request.
        step(ask(nodes, name, "GET", "/health"))
    return sadik(step, nodes, *arguments, balancer=partial(random.Random(1).choice, [*nodes.running]))


def test_backup_and_restore_need_only_a_load_balancer(tmp_path):
    backup, properties = str(tmp_path / "backup"), {"locks": {"consistent": True, "n": 4}, "0": {"w": 3}}
    with in_steps(ScriptedLoop) as step:
        with cluster(step, 5, 1) as old:
            for bucket, wanted in properties.items():
                assert step(send(old, "n1", "PATCH", f"/v1/buckets/{bucket}", wanted)).status == 200
                step(old.wait_until(old.is_settled, "the data has moved", within_s=60))
                client = step(client_of(old, "n1", bucket))
                assert step(client.pipeline([["SET", key, key] for key in KEYS])) == [OK] * len(KEYS)
            result = run_behind_balancer(step, old, "backup", backup, "--json")
            assert (result.code, json.loads(result.out)["nodes"]) == (0, old.names)
            for name in old.names:
                assert json.loads((tmp_path / "backup" / name / "BIRTH").read_text())["node_id"] == name
                assert not any(segment.holders for segment in old.node(name).engine._log.segments.values())
        with cluster(step, 4, 2) as new:
            assert run_behind_balancer(step, new, "restore", backup)[::2] == (0, "")
            for bucket, wanted in properties.items():
                assert step(step(client_of(new, "n2", bucket))("MGET", *KEYS)) == KEYS
                assert wanted.items() <= step(ask(new, "n3", "GET", f"/v1/buckets/{bucket}")).json().items()
            # Each node has noted the first restore, whichever one the balancer picked.
            for name in new.names:
                assert any(key.startswith(b"restored:") for key, _ in new.node(name).engine.system_items())


def test_backup_relays_only_to_members_that_support_it(tmp_path):
    with in_steps(ScriptedLoop) as step, cluster(step, 3, 1) as nodes:
        for process in ("n9", "127.0.0.1:7001"):
            response = step(send(nodes, "n1", "POST", "/v1/checkpoints", {"of": "log", "process": process}))
            assert (response.status, "is not a member" in response.json()["detail"]) == (400, True)
        step(nodes.kill("n3"))
        result = run_behind_balancer(step, nodes, "backup", str(tmp_path / "one"), "--json")
        assert (result.code, json.loads(result.out)["missing"]) == (0, ["n3"])
        with patch.dict(nodes.node("n2").peers._served_kinds) as served:
            del served[Kind.BACKUP]
            result = sadik(step, nodes, "backup", str(tmp_path / "two"), balancer=lambda: "n1")
        assert (result.code, (tmp_path / "two").exists()) == (1, False)
        assert "node n2 does not support backup requests" in result.err
        assert "because n1:80 cannot be reached" in result.err


def test_address_at_which_another_node_answers_is_not_used():
    """A node may advertise 127.0.0.1 with a port that the operator has forwarded to a different node."""

    class Forwarded:
        address = "127.0.0.1:7380"

        def get(self, path):
            return {"node": "n1", "cluster_id": "ours"}

    session = CliSession(Forwarded(), as_json=False)
    members = [{"node": name, "state": "alive"} for name in ("n1", "n2")]
    for answering, cluster_id, is_relayed in (("n1", "ours", False), ("n2", "ours", True), ("n1", "x", True)):
        with patch.object(CliSession, "all_remotes", return_value={answering: Forwarded()}):
            assert access_to(session, members, cluster_id).is_relayed == is_relayed
