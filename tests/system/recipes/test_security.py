"""The recipes of docs/security.md."""

from __future__ import annotations

import os
import shutil

import pytest
import redis

from sadik.client import SyncClient
from tests.system.cluster_harness import wait_until
from tests.system.recipes.deployment import (
    CERTIFICATES,
    MARKS,
    PASSWORD,
    SECRET,
    TLS,
    USERS,
    Deployment,
    deployed,
)
from tests.system.recipes.manual import Section

pytestmark = MARKS

FIRST_SECRET = Section("security.md", "The secret")
ROTATE_SECRET = Section("security.md", "Rotate the secret")
ROTATE_CERTIFICATES = Section("security.md", "Rotate certificates")
CLIENTS = Section("security.md", "Clients")
QUOTAS = Section("security.md", "Quotas")
NAMES = ("n1", "n2", "n3")


def test_users_quotas_and_a_new_ca(setting, tmp_path):
    with deployed(setting) as cluster:
        # The block begins by starting a node, which this cluster has already.
        cluster.follow([step for step in USERS.blocks[0] if not step[0].startswith(("head", "sadik-node"))])
        cluster.run("unset REDISCLI_AUTH")
        cluster.follow(QUOTAS.blocks[0])
        cluster.follow(
            [
                (command.replace("7409", "7379").replace("7410", "7380"), shown)
                for command, shown in CLIENTS.blocks[0]
            ]
        )
        cluster.check()

        (tmp_path / "next").mkdir()
        cluster.run("cd next")
        cluster.follow(CERTIFICATES.blocks[0])
        cluster.run("cd ..")
        old_ca, new_ca = ((tmp_path / name).read_bytes() for name in ("ca.pem", "next/ca.pem"))

        def wait_reloaded(times):
            wait_until(
                lambda: (
                    {node.log.read_text().count("reloaded TLS certificates") for node in cluster.running()}
                    == {times}
                ),
                60,
                "all nodes have reloaded the files",
            )

        def trust(content):
            (tmp_path / "trusted.pem").write_bytes(content)
            os.replace(tmp_path / "trusted.pem", tmp_path / "ca.pem")

        def replace_certificates():
            for name in ("db1.pem", "db1.key"):
                shutil.move(tmp_path / "next" / name, tmp_path / name)

        actions = {
            "Add the new CA": lambda: trust(old_ca + new_ca),
            "Replace the node certificates": replace_certificates,
            "Remove the old CA": lambda: trust(new_ca),
        }
        (tmp_path / "both.pem").write_bytes(old_ca + new_ca)
        address = f"127.0.0.1:{cluster[1].resp_port}"
        with SyncClient([address], tls=tmp_path / "both.pem", user="shop", secret=PASSWORD) as client:
            for number in range(100):
                client.put(f"key{number}", b"%d" % number, w=3)
            for done, step in enumerate(ROTATE_CERTIFICATES.steps, 1):
                (action,) = (action for words, action in actions.items() if step.startswith(words))
                action()
                wait_reloaded(done)
                cluster.connect()
            assert (tmp_path / "ca.pem").read_bytes() == new_ca
            # The restarted node reconnects to the others with only the new certificates.
            cluster.restart("n3")
            cluster.wait_ready()
            for number in range(100):
                assert client.get(f"key{number}", r=3).value == b"%d" % number
        cluster.check()


@pytest.mark.torture
def test_an_open_cluster_gets_tls_and_a_secret_which_is_then_rotated(setting, tmp_path):
    with Deployment(setting, ["0"], ["default"], ["--partitions", "64"]) as cluster:
        application, secured = cluster.application, cluster.application.login
        application.login = {}
        for node in cluster.nodes:
            node.options = ["--partitions", "64"]
        cluster.run("export SADIK_NODE=127.0.0.1:7380")
        cluster.form_cluster(3)
        cluster.wait_ready()
        application.write(cluster[0])

        assert {node.stop() for node in cluster.running()} == {0}
        cluster.make_credentials()
        for node in cluster.nodes:
            node.options = [*TLS, FIRST_SECRET["--secret-file"], SECRET[1]]
        cluster.launch(*NAMES)
        application.login = secured
        cluster.add_application()
        cluster.check()

        shutil.copy(tmp_path / "secret", tmp_path / "OLD")
        cluster.run(USERS["head -c"], secret="NEW")
        for name in NAMES:
            cluster.restart(name, [*TLS, *ROTATE_SECRET["--secret-file NEW --old"].split()])
        cluster.check()

        def old_logins():
            return sum(node.metric(ROTATE_SECRET["sadik_old_secret_total"]) for node in cluster.running())

        cluster.use_secret("NEW")
        before = old_logins()
        cluster.check()
        assert old_logins() == before > 0
        for name in NAMES:
            cluster.restart(name, [*TLS, *ROTATE_SECRET["--secret-file NEW"].split()])
        cluster.check()
        application.login |= {"username": "default", "password": (tmp_path / "OLD").read_text().strip()}
        with pytest.raises(redis.AuthenticationError):
            application.read(cluster[0])
