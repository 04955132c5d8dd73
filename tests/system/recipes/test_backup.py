"""The recipes of docs/backup.md, with more data than a proxy accepts in one request."""

from __future__ import annotations

import re
from pathlib import Path
from random import Random

import pytest
import redis

from tests.system.cluster_harness import ClusterNode, free_ports, wait_until
from tests.system.recipes.deployment import DOCTOR_TIMEOUT_S, MARKS, PASSWORD, Deployment, deployed
from tests.system.recipes.manual import Section
from tests.system.recipes.settings import RESTRICTED, Plain

pytestmark = MARKS

BACKUP = Section("backup.md", "Backups")
RESTORE = Section("backup.md", "Restore")
COPY_BACK = Section("backup.md", "Copy the files back")
RECOVER = Section("backup.md", "Recover deleted keys")
REHEARSE = Section("backup.md", "Test a restore")
DAILY = Section("backup.md", "Daily backups")
EXPORT = Section("backup.md", "Export and import")

NAMES = ("n1", "n2", "n3")
BALLAST = {f"ballast:{number}": Random(number).randbytes(2000).hex() for number in range(600)}


def has_ballast(client: redis.Redis) -> bool:
    with client:
        return client.mget([*BALLAST]) == [*BALLAST.values()]


def check(cluster: Deployment) -> None:
    cluster.check()
    assert has_ballast(cluster.application.connect(cluster[2]))


def back_up_daily(cluster: Deployment, backups: Path) -> str:
    script = "\n".join(line for line, _ in DAILY.blocks[0])
    (cluster.home / "daily").write_text(script.replace("/backups", str(backups)))
    # The script changes its directory.
    return cluster.run(
        "SADIK_TLS_CA=$(realpath $SADIK_TLS_CA) SADIK_SECRET_FILE=$(realpath $SADIK_SECRET_FILE) sh daily"
    )


def rehearse_a_restore(cluster: Deployment, monday: str) -> None:
    port = min(free_ports(40))
    names = {"monday": monday, "8379": str(port), "8380": str(port + 1)}
    *preparation, (demo, _), (restore, _) = REHEARSE.blocks[0]
    cluster.follow(preparation, **names)
    demo = demo.partition("#")[0].replace("--data scratch", f"--data {cluster.directory}/scratch")
    cluster.run(f"{demo} >demo.log 2>&1 &", **names)
    wait_until(lambda: "Ctrl-C" in (cluster.home / "demo.log").read_text(), 120, "the demo has started")
    assert "user shop restored" in cluster.run(restore, **names)
    assert has_ballast(
        redis.Redis("127.0.0.1", port, username="shop", password=PASSWORD, decode_responses=True)
    )
    doctor = restore.replace("restore monday", "doctor")
    wait_until(lambda: cluster.run(doctor, **names), DOCTOR_TIMEOUT_S, "a clean doctor", every_s=1)
    cluster.run("kill $! && wait $!")


def copy_the_files_back(cluster: Deployment, node: ClusterNode, monday: str) -> None:
    for command, _ in COPY_BACK.blocks[0]:
        # The nodes run as the test's user, and the test starts them.
        if not re.match("chown|systemctl", command):
            command = command.replace("monday/db1", f"{monday}/{node.name}")
            cluster.run(command.replace("/var/lib/sadik/data", str(node.directory)))


@pytest.mark.parametrize(
    "setting", [pytest.param(Plain, marks=pytest.mark.torture), *RESTRICTED], indirect=True
)
def test_each_recipe_ends_with_a_working_application(setting):
    backups = setting.backup_directory()
    monday = str(backups / "monday")
    with deployed(setting) as cluster:
        application = cluster.application
        with application.connect(cluster[0]) as client:
            assert client.mset(BALLAST)
        cluster.follow(BACKUP.blocks[0], monday=monday)
        backed_up = dict(application.rounds)
        back_up_daily(cluster, backups)

        cluster.follow(RECOVER.blocks[0], monday=monday)
        check(cluster)

        rehearse_a_restore(cluster, monday)

        cluster.run(RECOVER["redis-cli"])
        assert {node.stop() for node in cluster.running()} == {0}
        # This is the mistake that the recipe avoids.
        cluster.run(f"cp -r {monday}/n1/. {cluster[0].directory}")
        assert "a backup was copied over existing data" in cluster.refusal("n1")
        for name in NAMES:
            copy_the_files_back(cluster, cluster.named(name), monday)
        cluster.launch(*NAMES)
        application.rounds = dict(backed_up)
        check(cluster)

        for node in cluster.running():
            node.kill()
            node.wipe()
        cluster.form_cluster(3)
        cluster.wait_ready()
        cluster.follow(RESTORE.blocks[0], monday=monday)
        application.rounds = dict(backed_up)
        check(cluster)

        assert "a backup of another cluster" in back_up_daily(cluster, backups)
        assert "--since is ignored" not in back_up_daily(cluster, backups)
        cluster.run(f"sadik verify {backups}/latest")

        cluster.follow(EXPORT.blocks[0])
        assert has_ballast(application.connect(cluster[1], "copy"))
        with application.connect(cluster[1], "copy") as client:
            assert (client.get("greeting"), client.hgetall("ann")) == ("hello", {"name": "Ann"})
