"""systemd, Kubernetes and the node accept the files in ``docs/deploy``."""

from __future__ import annotations

import re
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any, Final

import pytest

from sadik.api.http.endpoints import Route
from sadik.cli.options import collect
from sadik.config import build
from tests.system.conftest import needs

DEPLOY: Final = Path(__file__).resolve().parent.parent / "docs" / "deploy"
EXPOSURE_MAX: Final = 20
"""In tenths of systemd's exposure score, in which 10 of 10 is a service without any protection."""


@pytest.fixture
def unit(tmp_path: Path) -> Path:
    """The unit, with the path of a program that exists."""
    text = (DEPLOY / "sadik.service").read_text()
    path = tmp_path / "sadik.service"
    path.write_text(text.replace("/opt/sadik/bin/sadik-node", sys.executable))
    assert path.read_text() != text
    return path


@needs("systemd-analyze")
def test_unit_is_valid_and_hardened(unit: Path) -> None:
    """systemd only warns about unknown lines, so the test checks its output too."""
    verified = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", str(unit)], capture_output=True, text=True, timeout=60
    )
    assert (verified.returncode, "sadik.service:" in verified.stderr) == (0, False), verified.stderr
    command = ["systemd-analyze", "security", "--offline=true", f"--threshold={EXPOSURE_MAX}", str(unit)]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert result.returncode == 0, result.stdout[-500:] + result.stderr


@needs("systemctl")
def test_unit_starts_at_boot(unit: Path, tmp_path: Path) -> None:
    """``enable`` refuses a unit without ``WantedBy``."""
    units = tmp_path / "root/etc/systemd/system"
    units.mkdir(parents=True)
    unit.rename(units / unit.name)
    command = ["systemctl", f"--root={tmp_path / 'root'}", "enable", unit.name]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert result.returncode == 0, result.stderr
    assert (units / "multi-user.target.wants" / unit.name).is_symlink()


@pytest.mark.deep
def test_service_manager_is_notified_when_a_node_is_ready(tmp_path: Path) -> None:
    """With ``Type=notify``, units that are ordered after this one find the node serving."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(60)
        command = [sys.executable, "-m", "sadik.cli.node", "--data", str(tmp_path / "data")]
        command += ["--resp", "127.0.0.1:0", "--http", "127.0.0.1:0", "--peer", "127.0.0.1:0"]
        environment = {"NOTIFY_SOCKET": str(tmp_path / "notify")}
        with subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True) as node:
            assert node.stderr is not None
            assert manager.recv(100) == b"READY=1"
            found = re.search(r"resp=127\.0\.0\.1:(\d+)", node.stderr.readline())
            assert found
            socket.create_connection(("127.0.0.1", int(found[1])), timeout=10).close()
            node.send_signal(signal.SIGTERM)
            assert manager.recv(100) == b"STOPPING=1"
            node.stderr.read()
            assert node.wait(60) == 0


def test_image_is_configured_by_known_options(tmp_path: Path) -> None:
    """A misspelt variable would keep every node from starting."""
    found = dict(re.findall(r"(SADIK_\w+)=(\S+)", (DEPLOY / "Containerfile").read_text()))
    assert {"SADIK_DATA", "SADIK_SECRET_FILE", "SADIK_RESP", "SADIK_HTTP", "SADIK_PEER"} == found.keys()
    configure({**found, "SADIK_ADVERTISE": "db1:7381"}, tmp_path)


@pytest.mark.parametrize("name", ["Containerfile", "../install.md"])
def test_examples_publish_all_ports_of_the_image(name: str) -> None:
    """Without the peer port a node serves clients, but no other node reaches it."""
    (exposed,) = re.findall(r"^EXPOSE (.+)", (DEPLOY / "Containerfile").read_text(), re.MULTILINE)
    assert set(exposed.split()) <= set(re.findall(r"-p \d+:(\d+)", (DEPLOY / name).read_text()))


def configure(variables: dict[str, str], directory: Path) -> None:
    """Read the variables like a node, with a secret file that exists. Raises InvalidRequest."""
    (directory / "secret").write_text("0123456789abcdef")
    build(collect({}, {**variables, "SADIK_SECRET_FILE": str(directory / "secret")}, None))


def resources() -> list[dict[str, Any]]:
    yaml = pytest.importorskip("yaml")
    return list(yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text()))


def test_kubernetes_knows_every_field() -> None:
    """The manifests match the schemas of the API server."""
    validate = pytest.importorskip("kubernetes_validate")
    for resource in resources():
        validate.validate(resource, "1.30", strict=True)


def test_manifests_are_consistent(tmp_path: Path) -> None:
    """Selectors and names match across the resources, and the node accepts its options."""
    services, (budget,), (nodes,) = (
        [resource for resource in resources() if resource["kind"] == kind]
        for kind in ("Service", "PodDisruptionBudget", "StatefulSet")
    )
    pod = nodes["spec"]["template"]
    (container,) = pod["spec"]["containers"]
    labels = pod["metadata"]["labels"]
    assert all(service["spec"]["selector"] == labels for service in services)
    assert budget["spec"]["selector"]["matchLabels"] == nodes["spec"]["selector"]["matchLabels"] == labels
    assert nodes["spec"]["serviceName"] in {service["metadata"]["name"] for service in services}
    probes = ("startupProbe", "livenessProbe", "readinessProbe")
    paths = [container[probe]["httpGet"]["path"] for probe in probes]
    assert paths == [Route.HEALTH.template, Route.HEALTH.template, Route.READY.template]
    (waits_ms,) = re.findall(r"--timeout-ms (\d+)", container["lifecycle"]["preStop"]["exec"]["command"][-1])
    assert int(waits_ms) / 1000 < pod["spec"]["terminationGracePeriodSeconds"]
    given = {variable["name"]: variable.get("value", "sadik-0") for variable in container["env"]}
    assert given["SADIK_PROCESSES"] == container["resources"]["requests"]["cpu"]
    for name, text in given.items():
        given[name] = re.sub(r"\$\((\w+)\)", lambda found: given[found[1]], text)
    image = dict(re.findall(r"(SADIK_\w+)=(\S+)", (DEPLOY / "Containerfile").read_text()))
    configure({**image, **given}, tmp_path)
    assert given["SADIK_ADVERTISE"] in given["SADIK_SEED_NODE"].split(",")
    assert len(given["SADIK_SEED_NODE"].split(",")) == nodes["spec"]["replicas"]
