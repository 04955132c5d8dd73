"""Nodes run without Linux-only facilities. The tests hide these on Linux, and run on no other system."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.system.cluster_harness import Cluster

pytestmark = pytest.mark.deep

WITHOUT_LINUX = """
import builtins, ctypes, os, socket

socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
socket.TCP_KEEPCNT = 9999  # Python knows the option, and the kernel refuses it.
for module, names in {
    socket: "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_CORK TCP_QUICKACK SOCK_CLOEXEC SOCK_NONBLOCK SOCK_SEQPACKET",
    os: "fdatasync sched_getaffinity posix_fadvise posix_fallocate pipe2 eventfd pidfd_open memfd_create",
}.items():
    for name in names.split():
        vars(module).pop(name, None)

def without_proc(function):
    def call(path=".", *arguments, **options):
        is_hidden = str(path).startswith(("/proc/", "/sys/"))
        return function("/nonexistent" if is_hidden else path, *arguments, **options)
    return call

builtins.open, os.listdir = without_proc(builtins.open), without_proc(os.listdir)
ctypes.CDLL.prctl = ctypes.CDLL.mallopt = ctypes.CDLL.malloc_trim = None
"""


@pytest.fixture
def without_linux(tmp_path) -> list[str]:
    """A command prefix that hides the facilities from Python and from its child processes."""
    (tmp_path / "sitecustomize.py").write_text(WITHOUT_LINUX)
    return ["env", f"PYTHONPATH={tmp_path}", f"NOTIFY_SOCKET={tmp_path}/manager"]


def test_cluster_serves_reports_and_restarts(without_linux, tmp_path):
    with Cluster(tmp_path / "cluster", 2, options=["--sync", "always"]) as cluster:
        for node in cluster.nodes:
            node.wrapper = without_linux
        cluster.start()
        first, second = cluster.nodes
        cluster.join([second])
        assert first.command(b"SET", b"key", b"value") == b"+OK"
        assert first.command(b"CONFIG", b"SET", b"tcp-keepalive", b"60") == b"+OK"
        assert b"maxmemory:0\r\n" in first.command(b"INFO")
        assert first.metric("sadik_memory_bytes") > 0
        assert len(first.document("GET", "/v1/overview")["nodes"]) == 2
        assert second.stop() == 0
        second.start()
        cluster.wait_ready()
        assert second.command(b"GET", b"key") == b"value"
        assert not any("Traceback" in node.log.read_text() for node in cluster.nodes)


def test_testing_cluster_starts(without_linux):
    program = "from sadik.testing import Cluster\nwith Cluster() as cluster: cluster.client.put('k', b'v')"
    subprocess.run([*without_linux, sys.executable, "-c", program], check=True, timeout=120)
