"""Each recipe of docs/backup.md runs as written, on nodes with TLS and users.

Afterwards the application can log in and has its data, and ``sadik doctor`` finds nothing. The certificate
lacks the HTTP addresses that the nodes advertise, so all requests go through ``SADIK_NODE``.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import redis

from sadik.cli import launcher
from sadik.cli.remote import Remote, RemoteError
from sadik.env.certificates import client_context
from sadik.settings import Address
from tests.certificates import Authority
from tests.system.cluster_harness import Cluster, free_ports, wait_until
from tests.system.conftest import needs

pytestmark = [pytest.mark.torture, pytest.mark.timeout(600), needs("redis-cli")]

ROOT = Path(__file__).parents[2]
SECRET, PASSWORD = "0123456789abcdef" * 2, "long password"


def block(heading: str) -> str:
    """The first code block below a heading."""
    page = (ROOT / "docs" / "backup.md").read_text()
    return re.search(rf"^#+ {heading}\n.*?^```\w*\n(.*?)^```", page, re.M | re.S)[1]


class Operator:
    """A shell with the operator's profile, beside a cluster. Its working directory is on another disk."""

    def __init__(self, place: Path, home: Path) -> None:
        authority = Authority(place, days=(-1, 900))
        self.home, self.ca = home, authority.files.cert
        (secret := place / "secret").write_text(SECRET)
        secret.chmod(0o600)
        options = authority.issue(hosts=["localhost"], days=(-1, 900)).options(self.ca)
        self.cluster = Cluster(place / "nodes", 3, options=[*options, "--secret-file", str(secret)])
        first = self.cluster[0]
        for node in self.cluster.nodes:
            node.options += ["--advertise", f"localhost:{node.peer_port}"]
            node.seeds = [seed.replace("127.0.0.1", "localhost") for seed in node.seeds]
        self.remote = Remote(
            Address("localhost", first.http_port), SECRET.encode(), tls=client_context(self.ca, None, None)
        )
        programs = {
            "sadik": f'PYTHONPATH="{ROOT}" exec "{sys.executable}" -m sadik.cli.main "$@"',
            # The page's port is replaced.
            "redis-cli": f'shift 2; exec "{shutil.which("redis-cli")}" -p {first.resp_port} --no-raw --tls '
            f'--cacert "{self.ca}" --user shop --pass "{PASSWORD}" --no-auth-warning "$@"',
            # The nodes run as the test's user, and the test starts them.
            "chown": 'test -d "$3"',
            "systemctl": "true",
        }
        (path := place / "bin").mkdir()
        for name, text in programs.items():
            (path / name).write_text(f"#!/bin/sh\n{text}\n")
            (path / name).chmod(0o755)
        self.profile = {
            "PATH": f"{path}:{os.environ['PATH']}",
            "SADIK_NODE": str(self.remote.address),
            "SADIK_SECRET_FILE": str(secret),
            "SADIK_TLS_CA": self.ca,
        }

    def run(self, script: str) -> str:
        done = subprocess.run(
            ["sh", "-ec", script],
            cwd=self.home,
            env=self.profile,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=200,
            check=False,
        )
        assert done.returncode == 0, f"{script}\n{done.stdout}"
        return done.stdout

    def follow(self, heading: str) -> None:
        """Type the commands of a console block. The first line of each output must be the page's."""
        for command, shown in re.findall(r"^\$ (.*)\n(.*)", block(heading), re.M):
            assert re.search("^" + re.escape(shown).replace(r"\.\.\.", ".*"), self.run(command), re.M), (
                command
            )

    def wait_for_nodes(self) -> None:
        def are_up() -> bool:
            try:
                members = self.remote.get("/v1/members")["members"]
            except RemoteError:
                return False
            return [member["state"] for member in members] == ["alive"] * 3

        wait_until(are_up, 60, "all nodes are up")

    def install(self) -> None:
        self.cluster.start()
        self.wait_for_nodes()
        assert launcher.join(self.remote, ["n2", "n3"]) == ""
        wait_until(lambda: self.remote.get("/v1/layout")["step"] == "settled", 60, "the layout has settled")

    def check(self, doctor: str = "sadik doctor", **address: object) -> None:
        """The application logs in, reads and writes, and the doctor is content."""
        address = address or {"port": self.cluster[2].resp_port, "ssl": True, "ssl_ca_certs": self.ca}

        def works() -> bool:
            try:
                with redis.Redis("localhost", username="shop", password=PASSWORD, **address) as client:
                    return client.set("greeting", "hello", get=True) == b"hello"
            except redis.RedisError:
                return False

        wait_until(works, 30, "the application works")
        wait_until(lambda: self.run(doctor), 60, "the doctor finds nothing", every_s=2)


def try_a_restore(operator: Operator) -> None:
    base = min(free_ports(40))
    text = block("Test a restore").replace("8379", str(base)).replace("8380", str(base + 1))
    before, demo, after = re.fullmatch(r"(.*)^(sadik demo[^\n]*)\n(.*)", text, re.M | re.S).groups()
    operator.run(before)
    command = ["sh", "-c", f"exec {demo}"]
    with subprocess.Popen(
        command, cwd=operator.home, env=operator.profile, stdout=subprocess.PIPE
    ) as process:
        try:
            assert any(b"set greeting hello" in line for line in process.stdout)
            assert "user shop restored" in operator.run(after)
            operator.check(after.replace("restore monday", "doctor"), port=base)
        finally:
            process.terminate()
            process.communicate(timeout=60)


def copy_the_files_back(operator: Operator) -> None:
    operator.run("redis-cli -p 7379 flushdb")
    for node in operator.cluster.nodes:
        node.stop()
    # The mistake that the recipe avoids.
    first = operator.cluster[0]
    operator.run(f"cp -r monday/n1/. {first.directory}")
    with pytest.raises(RuntimeError, match="a backup was copied over existing data"):
        first.start()
    for node in operator.cluster.nodes:
        text = block("Copy the files back").replace("/var/lib/sadik/data", str(node.directory))
        operator.run(text.replace("db1", node.name))
    operator.cluster.start()
    operator.wait_for_nodes()


def test_each_recipe_ends_with_a_working_application(tmp_path: Path) -> None:
    with TemporaryDirectory(dir="/dev/shm") as home, (operator := Operator(tmp_path, Path(home))).cluster:
        daily = block("Daily backups").replace("/backups", home)
        operator.install()
        operator.run(f"echo {PASSWORD} > password; sadik user add shop --write 0 --password-file password")
        assert all(one["http"].startswith("127.") for one in operator.remote.get("/v1/members")["members"])
        operator.follow("Backups")
        operator.run(daily)
        operator.follow("Recover deleted keys")
        operator.check()
        try_a_restore(operator)
        copy_the_files_back(operator)
        operator.check()
        for node in operator.cluster.nodes:
            node.kill()
            node.wipe()
        operator.install()
        operator.follow("Restore")
        operator.check()
        assert "a backup of another cluster" in operator.run(daily)
        assert "--since is ignored" not in operator.run(daily)
        operator.run("sadik verify latest")
        operator.check()
