"""A process that fails to start releases all its resources before it reports the failure."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import signal
import socket
import threading

import msgspec
import pytest

from sadik.api import process
from sadik.config import HttpConfig, LogConfig, NodeConfig, RespConfig, TlsConfig
from sadik.env.worker import ThreadWorker
from sadik.errors import DirectoryLocked
from sadik.ids import NodeId
from sadik.members.state import Member, MemberTable
from sadik.metrics import Registry
from sadik.node.environment import Environment
from sadik.node.joining import join_cluster, warn_of_lost_directory
from sadik.settings import Address
from tests.certificates import Authority


def configuration(directory: str, http_port: int = 0) -> NodeConfig:
    return NodeConfig(
        rejoin_wait_ms=0,
        data_directory=directory,
        resp=RespConfig(listen=Address("127.0.0.1", 0)),
        http=HttpConfig(listen=Address("127.0.0.1", http_port)),
        log=LogConfig(level="error"),
    )


def workers() -> int:
    return sum(thread.name == "sadik-sync" for thread in threading.enumerate())


def test_start_that_fails_leaves_no_thread_and_no_lock(tmp_path, monkeypatch) -> None:
    """Regression: the fsync thread starts before the node is opened, and leaked if the open failed. Now every
    started step is undone in reverse order, including the first."""
    before = workers()

    async def skip_port_check(config: NodeConfig) -> None:
        """Report every port as free, although one is taken."""

    monkeypatch.setattr(process, "try_ports", skip_port_check)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        config = configuration(str(tmp_path / "data"), taken.getsockname()[1])
        # Twice, to show that the first start released the directory lock.
        for _ in range(2):
            with pytest.raises(OSError, match="in use"):
                asyncio.run(process.serve(config))
            assert workers() == before


def test_directory_in_use_leaves_no_thread(tmp_path, monkeypatch) -> None:
    """The first step of the start may fail, too."""
    before = workers()

    def locked(*_: object, **__: object) -> None:
        raise DirectoryLocked("in use by another process")

    monkeypatch.setattr(process.FullNode, "open", locked)
    with pytest.raises(DirectoryLocked):
        asyncio.run(process.serve(configuration(str(tmp_path / "data"))))
    assert workers() == before


def test_port_in_use_leaves_no_cluster_behind(tmp_path) -> None:
    """Otherwise the next start would ignore its seed node, and run alone in the cluster founded here."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        config = configuration(str(tmp_path / "data"), taken.getsockname()[1])
        with pytest.raises(OSError, match="in use"):
            asyncio.run(process.serve(config))
    assert not (tmp_path / "data").exists()


def test_signals_are_ignored_or_stop_the_node_gracefully(tmp_path, caplog: pytest.LogCaptureFixture) -> None:
    """By default, each of these ends a process at once, without a sync. SIGHUP comes from log rotation."""
    caplog.set_level("INFO")

    def send(serving: process.Serving) -> None:
        for name in ("SIGHUP", "SIGUSR1", "SIGUSR2", "SIGHUP", "SIGQUIT"):
            assert signal.getsignal(signal.Signals[name]) is not signal.SIG_DFL
            signal.raise_signal(signal.Signals[name])

    assert asyncio.run(process.serve(configuration(str(tmp_path / "data")), send)) == 0
    messages = [record.getMessage() for record in caplog.records if record.name == "sadik.process"]
    words = [line.removeprefix("ignoring ").split()[0].rstrip(";") for line in messages]
    assert " ".join(words) == "SIGHUP SIGUSR1 SIGUSR2 SIGHUP stopping stopped"


def test_probes_need_no_certificate_where_clients_do(tmp_path) -> None:
    """Probes have an address of their own, which serves nothing else."""
    authority = Authority(tmp_path)
    files = authority.issue()
    config = dataclasses.replace(
        configuration(str(tmp_path / "data")),
        http=HttpConfig(listen=Address("127.0.0.1", 0), probe=Address("127.0.0.1", 0)),
        tls=TlsConfig(cert=files.cert, key=files.key, ca=authority.files.cert, clients="require"),
    )
    statuses: dict[str, bytes] = {}

    async def ask(address: Address) -> None:
        for path in ("/health", "/ready", "/v1/status"):
            reader, writer = await asyncio.open_connection(*address)
            writer.write(f"GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n".encode())
            statuses[path] = (await reader.read()).split()[1]
            writer.close()
        signal.raise_signal(signal.SIGTERM)

    def on_ready(serving: process.Serving) -> None:
        assert serving.probe_address is not None
        registries.append(serving.registry)
        tasks.append(asyncio.get_running_loop().create_task(ask(serving.probe_address)))

    tasks: list[asyncio.Task[None]] = []
    registries: list[Registry] = []
    assert asyncio.run(process.serve(config, on_ready)) == 0
    assert registries[0].prometheus.get_sample_value("sadik_http_connections_refused_total") == 0
    assert statuses == {"/health": b"200", "/ready": b"200", "/v1/status": b"404"}


@pytest.mark.parametrize(
    "seeds",
    [
        ["127.0.0.1:PORT"],
        ["localhost:PORT"],
        ["[::1]:PORT"],
        ["db1.invalid:7381"],
        ["[::1]:PORT", "localhost:PORT", "127.0.0.1:PORT", "db1.invalid:7381"],
    ],
    ids=",".join,
)
def test_node_whose_seeds_are_all_itself_founds_a_cluster(tmp_path, seeds) -> None:
    """However its address is written, and though it cannot reach the one that it advertises."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    config = dataclasses.replace(
        configuration(str(tmp_path / "data")),
        peer=Address("127.0.0.1", port),
        advertise=Address("db1.invalid", 7381),
        seed_nodes=tuple(Address.parse(seed.replace("PORT", str(port))) for seed in seeds),
    )
    with contextlib.closing(ThreadWorker(print)) as worker:
        birth = join_cluster(config, Environment(worker=worker))
        record, shared = asyncio.run(asyncio.wait_for(birth, 10))
    assert record is not None
    assert (record.founder, record.await_layout, shared) == (True, False, {})


@pytest.mark.parametrize(
    ("resp", "warns"), [("127.0.0.1", False), ("localhost", False), ("0.0.0.0", True), ("db1", True)]
)
def test_exposed_node_warns_that_tls_is_off(caplog: pytest.LogCaptureFixture, resp: str, warns: bool) -> None:
    """It has a secret, which an eavesdropper could read."""
    config = dataclasses.replace(
        configuration("data"), secret=bytes(16), resp=RespConfig(listen=Address(resp, 7379))
    )
    assert process._certificates(config) is None
    assert ("TLS is off, and other machines can reach" in caplog.text) == warns


def test_node_with_an_empty_directory_warns_if_it_had_data_before(caplog: pytest.LogCaptureFixture) -> None:
    """Its disk may just not be mounted, and the other nodes would then silently fill the system disk."""
    known = Member(NodeId("n3"), 1, 1, 1, host="h", zone="z")
    warn_of_lost_directory(MemberTable([known]), NodeId("n4"), "/data")
    left = msgspec.structs.replace(known, state="left")
    warn_of_lost_directory(MemberTable([left]), NodeId("n3"), "/data")
    assert caplog.messages == []
    warn_of_lost_directory(MemberTable([known]), NodeId("n3"), "/data")
    (line,) = caplog.messages
    assert line.startswith("/data is empty, but node n3 previously had another data directory")


@pytest.mark.parametrize("is_optional", [False, True])
def test_cluster_port_must_be_free_only_if_it_was_configured(tmp_path, is_optional: bool) -> None:
    """A node that could start before this port existed can still start."""
    served = []

    def on_ready(serving: process.Serving) -> None:
        served.append(serving.resp_cluster_address)
        signal.raise_signal(signal.SIGTERM)

    with socket.create_server(("127.0.0.1", 0)) as taken:
        config = configuration(str(tmp_path / "data"))
        resp = dataclasses.replace(
            config.resp, cluster=Address(*taken.getsockname()), cluster_is_optional=is_optional
        )
        config = dataclasses.replace(config, resp=resp, peer=Address("127.0.0.1", 0))
        if is_optional:
            assert asyncio.run(process.serve(config, on_ready)) == 0
        else:
            with pytest.raises(OSError, match="in use"):
                asyncio.run(process.serve(config, on_ready))
    assert served == [None] * is_optional
