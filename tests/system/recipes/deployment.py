"""A secured cluster with an application, and an operator who types the manual's commands.

The manual shows nodes n1, n2, ... on the demo's ports, and 12345 as the process id of n3. ``Deployment.run``
replaces these, and adds what every command needs in such a cluster: the CA and the credentials. It changes
nothing else, and it repeats no command that changes something. The nodes and ``sadik`` run in a setting of
``settings.py``.
"""

from __future__ import annotations

import http.client
import io
import os
import re
import shlex
import ssl
import sys
from collections.abc import Iterator, Sequence
from contextlib import chdir, closing, contextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final
from unittest import mock

import pytest
import redis

from sadik.cli.main import main
from tests.examples import FIRST_PORT, PID, Shell, matches
from tests.system.cluster_harness import HTTP_TIMEOUT_S, Cluster, ClusterNode, wait_until
from tests.system.conftest import needs
from tests.system.recipes.manual import Block, Section
from tests.system.recipes.settings import Plain

MARKS: Final = [pytest.mark.deep, pytest.mark.timeout(900), *map(needs, ("redis-cli", "curl", "openssl"))]
CERTIFICATES: Final = Section("security.md", "A CA and certificates")
USERS: Final = Section("security.md", "Users")
TLS: Final = ("--tls-cert", "db1.pem", "--tls-key", "db1.key", "--tls-ca", "ca.pem")
SECRET: Final = ("--secret-file", "secret")
PASSWORD: Final = "password of the shop"
TIMEOUT_S: Final = 30
DOCTOR_TIMEOUT_S: Final = 90
"""A busy machine can cause findings about slow nodes, which last a minute."""
_NODES: Final = 7
_KEYS: Final = 16
_CLIENTS: Final = """
redis-cli() { REDISCLI_AUTH=${REDISCLI_AUTH:-$(<secret)} command redis-cli --tls --cacert ca.pem "$@"; }
curl() {
    [[ $* == *Authorization* ]] || set -- "$@" -u "default:$(<secret)"
    command curl --cacert ca.pem "${@/http:/https:}"
}
"""
_WAITS: Final = re.compile(r"sadik (members|explain)|curl -s")
"""A reader repeats these commands until they show what the page shows."""


@dataclass
class SecuredNode(ClusterNode):
    """A node whose working directory has the certificates and the secret.

    Attributes:
        typed: The arguments from the manual, if the node was started by one of its commands.
        sandbox: The setting's command, which runs ``wrapper``.
    """

    typed: list[str] = field(default_factory=list)
    sandbox: Sequence[str] = ()

    def start(self, *, wait: bool = True) -> ClusterNode:
        with mock.patch.object(self, "wrapper", (*self.sandbox, *self.wrapper)):
            return super().start(wait=wait)

    def arguments(self) -> list[str]:
        return [*self.typed, *self.options] if self.typed else super().arguments()

    def request(self, method: str, path: str, *, body: bytes | None = None, **more: Any) -> Any:
        if "--tls-cert" not in self.options:
            return super().request(method, path, body=body, **more)
        assert self.tree is not None
        context = ssl.create_default_context(cafile=self.tree / "ca.pem")
        connection = http.client.HTTPSConnection(
            self.host, self.http_port, timeout=HTTP_TIMEOUT_S, context=context
        )
        with closing(connection):
            login = {"Authorization": f"Bearer {self.secret}"}
            connection.request(method, path, body, login | more.get("headers", {}))
            response = connection.getresponse()
            return response.status, dict(response.getheaders()), response.read()


class Application:
    """A client that logs in as ``shop``. Each round adds strings and collection elements, and deletes a key.

    Attributes:
        rounds: The number of rounds written, by bucket.
    """

    def __init__(self, directory: Path, buckets: Sequence[str]) -> None:
        self.rounds = dict.fromkeys(buckets, 0)
        self.login: dict[str, Any] = {"username": "shop", "password": PASSWORD}
        self.login |= {"ssl": True, "ssl_ca_certs": str(directory / "ca.pem")}

    def connect(self, node: ClusterNode, bucket: str = "0") -> redis.Redis:
        """Open a single connection, with retries disabled."""
        client = redis.Redis(
            node.host,
            node.resp_port,
            single_connection_client=True,
            decode_responses=True,
            socket_timeout=TIMEOUT_S,
            retry=redis.retry.Retry(redis.backoff.NoBackoff(), 0),
            **self.login,
        )
        client.execute_command("SADIK.USE", bucket)
        return client

    def write(self, node: ClusterNode) -> None:
        with self.connect(node) as client:
            for bucket, number in self.rounds.items():
                client.execute_command("SADIK.USE", bucket)
                for key in range(_KEYS):
                    assert client.set(f"order:{number}:{key}", f"{bucket} {number} {key}")
                assert client.incr("visits") == client.rpush("log", number) == number + 1
                assert client.hset("stock", str(number), number) == client.delete(f"order:{number}:0") == 1
                self.rounds[bucket] += 1

    def read(self, node: ClusterNode) -> bool:
        """Assert that a node returns all that was written, and nothing that was deleted."""
        with self.connect(node) as client:
            for bucket, count in self.rounds.items():
                client.execute_command("SADIK.USE", bucket)
                numbers = [str(number) for number in range(count)]
                for number in numbers:
                    found = client.mget([f"order:{number}:{key}" for key in range(_KEYS)])
                    assert found == [None, *(f"{bucket} {number} {key}" for key in range(1, _KEYS))]
                assert (int(client.get("visits") or 0), client.lrange("log", 0, -1)) == (count, numbers)
                assert client.hgetall("stock") == {number: number for number in numbers}
        return True


class Deployment(Cluster):
    """Seven nodes that may be started, the operator's shell, and the application.

    Attributes:
        home: The working directory of the operator and the nodes.
    """

    def __init__(
        self, setting: Plain, buckets: Sequence[str], zones: Sequence[str], options: Sequence[str]
    ) -> None:
        self.setting, home = setting, setting.home
        super().__init__(setting.volume, _NODES, zones=zones, options=[*TLS, *SECRET, *options])
        self.nodes = [
            SecuredNode(**vars(node) | {"tree": home}, sandbox=setting.sandbox) for node in self.nodes
        ]
        self.home, self.application = home, Application(home, buckets)
        self._shell, self._variables = Shell(home, self[0].http_port - 1), {}
        self._shell.run(_CLIENTS)
        (program := home / "bin" / "sadik").parent.mkdir()
        command = shlex.join([*setting.sandbox, str(Path(sys.executable).with_name("sadik"))])
        program.write_text(f'#!/bin/sh\nCOLUMNS=1000 exec {command} "$@"\n')
        program.chmod(0o755)
        self._shell.run(f"PATH={program.parent}:$PATH")

    def close(self) -> None:
        self._shell.close()
        super().close()

    def make_credentials(self) -> None:
        self.follow(CERTIFICATES.blocks[0])
        self.run(USERS["head -c"])
        self.connect()
        self.use_secret("secret")

    def connect(self) -> None:
        """Give the operator the cluster's address. A proxy reads ``ca.pem`` again."""
        self.run(f"export {self.setting.connect(self.nodes)}")

    def use_secret(self, file: str) -> None:
        """Switch the operator to the secret in a file."""
        self.run(f"export SADIK_SECRET_FILE={file}")
        for node in self.nodes:
            node.secret = (self.home / file).read_text().strip()

    def form_cluster(self, count: int) -> None:
        names = [node.name for node in self.nodes[:count]]
        for node in self.nodes:
            self.seed_from(node, *self.nodes[: min(3, count)])
        self.launch(*names)
        if count > 1:
            self.run(f"sadik join {' '.join(names)}")
            self.commit_plan()

    def add_application(self) -> None:
        (self.home / "shop").write_text(PASSWORD)
        self.run("sadik user add shop --write '*' --password-file shop")
        self.wait_ready()
        self.application.write(self[0])

    # The operator.

    def launch(self, *names: str) -> None:
        """Start nodes, and wait until all running nodes know each other."""
        for node in [self.named(name).start(wait=False) for name in names]:
            node.wait_ready_line()
        wait_until(self._all_see_each_other, TIMEOUT_S, "the nodes have met", every_s=0.2)

    def _all_see_each_other(self) -> bool:
        alive = {node.name: "alive" for node in self.running()}
        return all(alive.items() <= node.members().items() for node in self.running())

    def wait_ready(self, timeout_s: float = TIMEOUT_S) -> None:
        """Like the base class with fewer requests, because each costs a TLS handshake."""
        wait_until(
            lambda: self._all_see_each_other() and all(node.ready() for node in self.running()),
            timeout_s,
            "all nodes are ready",
            every_s=0.2,
        )

    def lose(self, *names: str) -> None:
        """Kill nodes, and wait until the others have noticed."""
        for name in names:
            self.named(name).kill()
        self.wait_down(*names)

    def wait_down(self, *names: str) -> None:
        wait_until(
            lambda: all(node.members()[name] != "alive" for node in self.running() for name in names),
            TIMEOUT_S,
            f"{names} are down",
        )

    def restart(self, name: str, options: Sequence[str] | None = None) -> None:
        """One step of a rolling restart."""
        node = self.named(name)
        wait_until(lambda: self.run(f"sadik can-stop {name}"), 60, f"{name} can stop", every_s=0.2)
        assert node.stop() == 0
        node.options = node.options if options is None else [*options]
        self.launch(name)

    def refusal(self, name: str) -> str:
        """Start a node that must exit by itself, and return its last message."""
        node = self.named(name).start(wait=False)
        assert node.process is not None
        assert node.process.wait(60) != 0
        return node.log.read_bytes()[node.log_start_offset :].decode()

    def commit_plan(self) -> None:
        self.run("sadik commit PLAN --wait")

    def follow(self, block: Block, **names: str) -> None:
        """Run a block. The numbers in tables of ``sadik`` depend on the data, so those are not compared."""
        for command, shown in block:

            def output_matches(command: str = command, shown: str = shown) -> bool:
                output = self.run(command, **names)
                is_compared = shown and (_WAITS.match(command) or not command.startswith("sadik"))
                assert not is_compared or matches(shown, output), f"$ {command}\n{output}"
                return True

            if _WAITS.match(command):
                wait_until(output_matches, TIMEOUT_S, command, every_s=0.2)
            else:
                output_matches()

    def run(self, command: str, code: int = 0, **names: str) -> str:
        """Type a command, assert its exit code, and return its output.

        Args:
            names: Replacements for words of the command, such as ``n2="n5"``.
        """
        typed = self.localized(re.sub(r"\w+", lambda word: names.get(word[0], word[0]), command))
        if typed.startswith("sadik commit"):
            typed = re.sub(r"(?<=commit )(PLAN|\d+)", lambda _: self._plan_name(), typed)
        if typed.startswith("sadik-node"):
            return self._start(shlex.split(typed.partition(" 2>")[0])[1:])
        if re.match(r"sadik (repair|hints) .*--all", typed):
            # These commands connect to every node themselves, so they cannot use a proxy.
            typed = typed.replace("sadik", f"sadik --node 127.0.0.1:{self[0].http_port}", 1)
        if typed.startswith("sadik --node"):
            typed = typed.replace("sadik", "sadik --tls-ca ca.pem", 1)
        if typed.startswith("sadik ") and not self.setting.sandbox and not re.search(r"[|&;<>$]", typed):
            exit_code, output = self._run_here(shlex.split(typed, comments=True)[1:])
        else:
            output, _, last = self._shell.run(f'{typed}\necho " $?"').rpartition(" ")
            exit_code = int(last)
            if typed.startswith("export"):
                self._variables = dict(re.findall(r"^(SADIK_\w+)=(.*)", self._shell.run("env"), re.M))
        print(f"$ {typed}\n{output[-5000:]}")  # pytest shows the session if the test fails.
        assert exit_code == code, f"$ {typed}\n{output}"
        return output

    def localized(self, text: str) -> str:
        """Replace the manual's addresses and process id by those of this cluster."""

        def address(found: re.Match[str]) -> str:
            number, kind = divmod(int(found["port"]) - FIRST_PORT, 10)
            node = self[int(found["node"]) - 1 if found["node"] else number]
            return f"{node.host}:" * bool(found["node"]) + str(
                (node.resp_port, node.http_port, node.peer_port)[kind]
            )

        text = text.replace(f"kill -9 {PID}", f"kill -9 {self[2].process and self[2].pid}")
        return re.sub(r"\b(?:(?:n|db)(?P<node>\d):)?(?P<port>7[34]\d[901])\b", address, text)

    def _plan_name(self) -> str:
        found = re.search(r"Commit it: sadik commit (\S+)", plan := self.run("sadik plan"))
        assert found, plan
        return found[1]

    def _start(self, arguments: list[str]) -> str:
        node = self.named(arguments[arguments.index("--node-id") + 1])
        assert isinstance(node, SecuredNode)
        if node.process is not None:
            node.process.wait(TIMEOUT_S)
        node.typed = arguments
        node.start()
        return ""

    def _run_here(self, arguments: list[str]) -> tuple[int, str]:
        """Run ``sadik`` in this process, which saves a second of import time."""
        output = io.TextIOWrapper(written := io.BytesIO(), "utf-8", write_through=True)
        environment = mock.patch.dict(os.environ, self._variables | {"COLUMNS": "1000"})
        with environment, chdir(self.home), redirect_stdout(output), redirect_stderr(output):
            return main(arguments), written.getvalue().decode()

    # Checks at the end of a recipe.

    def diagnosis(self, finding: str) -> str:
        """Wait until the doctor reports ``finding``, and return its output."""

        def reported() -> str:
            output = self.run("sadik doctor", 1)
            assert finding in output, output
            return output

        return wait_until(reported, TIMEOUT_S, finding, every_s=1)

    def check(self, lasting: str = "") -> None:
        """Assert that the application has its data and can write, and that the doctor finds nothing.

        Args:
            lasting: Words of the one finding that the manual says will remain.
        """
        self.wait_ready()
        first, *_ = nodes = self.running()
        self.application.read(first)
        self.application.write(first)
        for node in nodes:
            if node.zone == first.zone:
                self.application.read(node)
            else:
                # Buckets with local quorums reach other sites after the acknowledgement.
                wait_until(lambda node=node: self.application.read(node), TIMEOUT_S, "replication")

        def is_clean() -> bool:
            output = self.run("sadik doctor", 1 if lasting else 0)
            findings = re.findall(r"^(?:warning|error): .*", output, re.M)
            return [lasting in finding for finding in findings] == [True] * bool(lasting)

        wait_until(is_clean, DOCTOR_TIMEOUT_S, "a clean doctor", every_s=1)


@contextmanager
def deployed(
    setting: Plain,
    count: int = 3,
    *,
    buckets: Sequence[str] = ("0",),
    zones: Sequence[str] = ("default",),
    options: Sequence[str] = ("--partitions", "64"),
) -> Iterator[Deployment]:
    """A running cluster of ``count`` nodes, whose application has written to some buckets."""
    with Deployment(setting, buckets, zones, options) as cluster:
        cluster.make_credentials()
        cluster.form_cluster(count)
        cluster.add_application()
        yield cluster
