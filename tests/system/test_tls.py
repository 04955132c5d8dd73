"""Nodes with TLS and their real clients."""

from __future__ import annotations

import os
import ssl
import subprocess
import sys
from pathlib import Path

import pytest
import redis

from sadik.cli.main import main
from sadik.client import Client, Limits, SyncClient
from sadik.errors import InvalidRequest, Unavailable
from tests.certificates import CLIENT, Authority, Files
from tests.system.conftest import NodeStarter, needs

pytestmark = pytest.mark.deep

CLIENT_TIMEOUT_MS = 1000


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


def output(*command: str) -> str:
    """The standard output and standard error of a program."""
    result = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    return result.stdout + result.stderr


def sadik(*arguments: str) -> int:
    return main(list(arguments))


@needs("redis-cli")
@needs("curl")
def test_every_client_connects_with_tls_or_gets_a_clear_error(
    authority: Authority, start_node: NodeStarter, capsys: pytest.CaptureFixture[str]
) -> None:
    ca = authority.files.cert
    node = start_node(*authority.issue().options(ca))
    resp, http = str(node.resp_port), f"127.0.0.1:{node.http_port}"

    secured = ("redis-cli", "--tls", "--cacert", ca, "-p", resp)
    assert output(*secured, "set", "greeting", "hello") == "OK\n"
    assert output("curl", "-s", "--cacert", ca, f"https://{http}/v1/kv/0/greeting") == "hello"
    with redis.Redis.from_url(f"rediss://127.0.0.1:{resp}", ssl_ca_certs=ca) as client:
        big = os.urandom(3_000_000)
        assert client.set("big", big)
        assert client.get("big") == big
        assert client.mget([f"greeting{n % 2 or ''}" for n in range(9999)]).count(b"hello") == 5000
    for tls_options in ({"tls": ca}, {"tls": Path(ca)}, {"tls": ssl.create_default_context(cafile=ca)}):
        with SyncClient([f"rediss://127.0.0.1:{resp}"], **tls_options) as sadik_client:
            assert sadik_client.get("greeting").value == b"hello"
    assert sadik("--node", http, "--tls-ca", ca, "get", "greeting") == 0
    assert capsys.readouterr().out.strip() == "hello"
    assert sadik("--node", http, "--tls-ca", ca, "doctor") == 1
    assert "expires within a day" in capsys.readouterr().out

    # Clients without TLS are told why they fail.
    assert "this node speaks TLS" in output("redis-cli", "-p", resp, "get", "greeting")
    assert "this node speaks TLS" in output("curl", "-s", f"http://{http}/v1/kv/0/greeting")
    assert sadik("--node", http, "get", "greeting") == 1
    assert "this node speaks TLS" in capsys.readouterr().err
    with pytest.raises(Unavailable, match="this node speaks TLS"):
        SyncClient([f"127.0.0.1:{resp}"], limits=Limits(timeout_ms=CLIENT_TIMEOUT_MS)).open()

    # Clients that do not trust the node's CA get a reason, too.
    assert sadik("--node", f"https://{http}", "get", "greeting") == 1
    assert "its certificate is refused: self-signed certificate in" in capsys.readouterr().err
    with pytest.raises(Unavailable, match="its certificate is refused: self-signed certificate in"):
        SyncClient([f"rediss://127.0.0.1:{resp}"], limits=Limits(timeout_ms=CLIENT_TIMEOUT_MS)).open()


def test_tls_clients_get_a_clear_error_from_a_node_without_tls(
    authority: Authority, start_node: NodeStarter, capsys: pytest.CaptureFixture[str]
) -> None:
    node = start_node()
    ca = authority.files.cert
    assert sadik("--node", f"127.0.0.1:{node.http_port}", "--tls-ca", ca, "get", "greeting") == 1
    assert "it does not speak TLS" in capsys.readouterr().err
    with pytest.raises(Unavailable, match="it does not speak TLS"):
        SyncClient(
            [f"127.0.0.1:{node.resp_port}"], tls=ca, limits=Limits(timeout_ms=CLIENT_TIMEOUT_MS)
        ).open()
    with pytest.raises(InvalidRequest, match=r"node\.key has no PEM certificate"):
        SyncClient([f"127.0.0.1:{node.resp_port}"], tls=authority.issue().key)
    with pytest.raises(InvalidRequest, match=r"tls must be a file name or an ssl\.SSLContext, not bool"):
        Client(["127.0.0.1:1"], tls=True)  # type: ignore[arg-type]


def test_node_can_require_client_certificates(
    authority: Authority, start_node: NodeStarter, capsys: pytest.CaptureFixture[str]
) -> None:
    ca = authority.files.cert
    node = start_node(*authority.issue().options(ca), "--tls-clients", "require")
    client_files = authority.issue("client", (), usages=[CLIENT])
    client_certificate = {"ssl_certfile": client_files.cert, "ssl_keyfile": client_files.key}
    with redis.Redis(port=node.resp_port, ssl=True, ssl_ca_certs=ca, **client_certificate) as client:
        assert client.ping()
    with (
        redis.Redis(port=node.resp_port, ssl=True, ssl_ca_certs=ca) as client,
        pytest.raises(redis.ConnectionError, match="certificate required"),
    ):
        client.ping()
    common = ("--node", f"127.0.0.1:{node.http_port}", "--tls-ca", ca)
    assert (
        sadik(
            *common,
            "--tls-cert",
            client_files.cert,
            "--tls-key",
            client_files.key,
            "put",
            "greeting",
            "hello",
        )
        == 0
    )
    assert sadik(*common, "get", "greeting") == 1
    assert "certificate required" in capsys.readouterr().err
    context = ssl.create_default_context(cafile=ca)
    context.load_cert_chain(client_files.cert, client_files.key)
    with SyncClient([f"127.0.0.1:{node.resp_port}"], tls=context) as sadik_client:
        assert sadik_client.get("greeting").value == b"hello"


@pytest.mark.parametrize("swapped", [False, True])
def test_node_rejects_bad_tls_files_before_it_creates_its_directory(
    authority: Authority, tmp_path: Path, swapped: bool
) -> None:
    files = authority.issue(days=(-3, -1))
    if swapped:
        files = Files(files.key, files.cert)
    command = [sys.executable, "-m", "sadik.cli.node", "--data", str(tmp_path / "data")]
    command += ["--resp", "127.0.0.1:0", "--http", "127.0.0.1:0", "--peer", "127.0.0.1:0"]
    command += files.options(authority.files.cert)
    result = subprocess.run(
        command,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert result.returncode == 2
    assert ("swapped" if swapped else "certificate has expired") in result.stderr
    assert not (tmp_path / "data").exists()
