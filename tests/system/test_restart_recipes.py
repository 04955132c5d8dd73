"""The restart and upgrade recipes and the preStop hook run as written, on nodes with TLS and users.

Stubs replace systemctl and pip. They pass their arguments to the test, which stops and starts the node.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
import yaml

from sadik.cli.main import main
from tests.certificates import Authority
from tests.system.cluster_harness import Cluster, ClusterNode, wait_until

pytestmark = pytest.mark.deep

DOCS = Path(__file__).resolve().parents[2] / "docs"
PASSWORD = "long and hard to guess"
STUB = '#!/bin/sh\necho "run $(basename "$0") $*"\nread done\n'


class Deployment:
    """Three nodes whose certificates name their services, and not the address that ``sadik`` dials."""

    def __init__(self, cluster: Cluster) -> None:
        self.nodes, self.directory = cluster.nodes, cluster.directory
        authority = Authority(self.directory, days=(-1, 99))
        self.ca, self.bin = authority.files.cert, self.directory / "bin"
        (self.directory / "secret").write_text("0123456789abcdef")
        (self.directory / "password").write_text(PASSWORD)
        self.bin.mkdir()
        program = f'#!/bin/sh\nexec {sys.executable} -m sadik.cli.main "$@"\n'
        for name, text in {"sadik": program, "systemctl": STUB, "pip": STUB}.items():
            (self.bin / name).write_text(text)
            (self.bin / name).chmod(0o755)
        for node in self.nodes:
            files = authority.issue(node.name, [f"{node.name}.sadik-nodes", "localhost"], days=(-1, 99))
            node.seeds = [seed.replace("127.0.0.1", "localhost") for seed in node.seeds]
            node.options += [*files.options(self.ca), "--secret-file", str(self.directory / "secret")]
            node.options += ["--advertise", f"localhost:{node.peer_port}", "--host-label", node.name]
        cluster.start()
        wait_until(lambda: self.sadik("join", "n2", "n3") == 0, 30, "the nodes have met")
        assert self.sadik("commit", "2", "--wait") == 0
        password = str(self.directory / "password")
        assert self.sadik("user", "add", "shop", "--write", "0", "--password-file", password) == 0

    def sadik(self, *words: str) -> int:
        address, secret = f"localhost:{self.nodes[0].http_port}", str(self.directory / "secret")
        return main(["--node", address, "--tls-ca", self.ca, "--secret-file", secret, *words])

    def application(self, node: ClusterNode) -> redis.Redis:
        login = {"username": "shop", "password": PASSWORD}
        return redis.Redis("localhost", node.resp_port, ssl=True, ssl_ca_certs=self.ca, **login)

    def start(self, node: ClusterNode, command: list[str], **variables: str) -> subprocess.Popen[str]:
        """Start a command on a node's machine."""
        environment = {
            **os.environ,
            "PATH": f"{self.bin}:{os.environ['PATH']}",
            "SADIK_NODE": f"localhost:{node.http_port}",
            "SADIK_TLS_CA": self.ca,
            "SADIK_SECRET_FILE": str(self.directory / "secret"),
            **variables,
        }
        pipe = subprocess.PIPE
        return subprocess.Popen(command, env=environment, stdin=pipe, stdout=pipe, stderr=pipe, text=True)

    def follow(self, page: str, node: ClusterNode) -> tuple[int, list[str]]:
        """Run the recipe of a page on one node. Returns its exit code, and the steps that it has taken."""
        text = (DOCS / page).read_text()
        (recipe,) = re.findall(r"^```\w*\n(sadik can-stop db1 .*?)^```", text, re.MULTILINE | re.DOTALL)
        recipe, steps = recipe.replace("db1", node.name).replace("/opt/sadik/bin", str(self.bin)), []
        with self.start(node, ["sh", "-c", recipe]) as shell:
            for step in (line.split()[2] for line in shell.stdout if line.startswith("run ")):
                steps.append(step)
                if step in ("stop", "restart"):
                    assert node.stop() == 0
                    # The other two nodes must have a quorum, and this one has a write to catch up on.
                    with self.application(self.nodes[self.nodes.index(node) - 1]) as client:
                        client.incr("stops")
                if step in ("start", "restart"):
                    node.start()
                print(file=shell.stdin, flush=True)
        return shell.returncode, steps

    def hook(self, node: ClusterNode) -> subprocess.Popen[str]:
        """Start the preStop hook of the manifest, with the variables that it has there."""
        resources = yaml.safe_load_all((DOCS / "deploy" / "kubernetes.yaml").read_text())
        (nodes,) = (resource for resource in resources if resource["kind"] == "StatefulSet")
        (container,) = nodes["spec"]["template"]["spec"]["containers"]
        variables = {
            variable["name"]: variable.get("value", node.name).replace("$(SADIK_NODE_ID)", node.name)
            for variable in container["env"]
        }
        command = container["lifecycle"]["preStop"]["exec"]["command"]
        return self.start(node, command, SADIK_NODE=f"127.0.0.1:{node.http_port}", **variables)


@pytest.fixture
def deployment(tmp_path: Path) -> Iterator[Deployment]:
    with Cluster(tmp_path, options=["--partitions", "16", "--gossip-interval-ms", "100"]) as cluster:
        yield Deployment(cluster)


RESTART = ("operations.md", ["restart"])
UPGRADE = ("upgrading.md", ["stop", "install", "start"])


@pytest.mark.parametrize(
    "recipes",
    [
        pytest.param([RESTART, UPGRADE, RESTART], id="both"),
        pytest.param([RESTART] * 3, id="restart", marks=pytest.mark.torture),
        pytest.param([UPGRADE] * 3, id="upgrade", marks=pytest.mark.torture),
    ],
)
def test_rolling_recipes_end_with_a_working_application(deployment, recipes, capsys):
    for node, (page, steps) in zip(deployment.nodes, recipes, strict=True):
        assert deployment.follow(page, node) == (0, steps)
    assert deployment.sadik("can-stop", "n1", "--wait") == 0
    for node in deployment.nodes:
        with deployment.application(node) as client:
            assert client.get("stops") == b"3"
    assert deployment.sadik("bucket", "set", "sessions", "w=3", "ttl_ms=7d") == 0
    assert deployment.follow(recipes[1][0], deployment.nodes[0]) == (4, [])
    assert deployment.sadik("doctor") == 0, capsys.readouterr().out


def test_the_hook_waits_for_a_restarting_pod_but_not_when_all_pods_are_deleted(deployment):
    first, second, third = deployment.nodes
    assert deployment.sadik("bucket", "set", "sessions", "w=3") == 0
    third.stop()
    with deployment.hook(first) as hook:
        try:
            assert re.match(r"waiting: .*; n3 ", hook.stderr.readline())
            third.start()
            assert hook.wait(60) == 0
            assert hook.stderr.read().endswith("(it needs 3), even with all nodes up\n")
        finally:
            hook.kill()
    third.stop()
    with deployment.hook(first) as first_hook, deployment.hook(second) as second_hook:
        try:
            for hook in first_hook, second_hook:
                assert hook.wait(60) == 0
                assert hook.stderr.read().endswith("all running nodes are terminating\n")
        finally:
            first_hook.kill(), second_hook.kill()


def test_the_hooks_of_two_deleted_pods_take_turns(deployment):
    assert deployment.sadik("can-stop", "n3", "--wait") == 0
    first, second, _ = deployment.nodes
    with deployment.hook(first) as first_hook, deployment.hook(second) as second_hook:
        try:
            wait_until(lambda: 0 in (first_hook.poll(), second_hook.poll()), 60, "a hook passes")
            node, waiting = (first, second_hook) if first_hook.poll() == 0 else (second, first_hook)
            assert any(line.endswith(f"; {node.name} has been cleared to stop\n") for line in waiting.stderr)
            assert deployment.sadik("can-stop", "n3") == 1
            assert node.stop() == 0
            assert any(re.search(f"; {node.name} is (down|starting)", line) for line in waiting.stderr)
            node.start()
            assert waiting.wait(60) == 0
            assert waiting.stdout.read().endswith("can be stopped\n")
        finally:
            first_hook.kill(), second_hook.kill()


def test_only_operators_announce_a_stop_and_the_name_is_verified(tmp_path, start_node, capsys):
    authority = Authority(tmp_path)
    (secret := tmp_path / "secret").write_text("0123456789abcdef")
    (password := tmp_path / "password").write_text(PASSWORD)
    options = authority.issue(hosts=["service"]).options(authority.files.cert)
    node = start_node(*options, "--secret-file", str(secret), "--node-id", "n1")
    shared = ["--node", f"127.0.0.1:{node.http_port}", "--tls-ca", authority.files.cert]
    shared += ["--secret-file", str(secret)]

    def sadik(words):
        return main([*shared, *words.split()]), capsys.readouterr().err

    for name in ("", "--tls-name other"):
        code, message = sadik(f"can-stop n1 --wait {name}")
        assert (code, "its certificate is refused" in message) == (1, True)
    assert sadik("can-stop n1 --wait --tls-name service")[0] == 4, "a single node"
    assert sadik(f"--tls-name service user add ann --password-file {password}")[0] == 0
    code, message = sadik(f"--tls-name service --user ann can-stop n1 --terminating --secret-file {password}")
    assert (code, "may not administer the cluster" in message) == (1, True)
