"""Each setting restricts what it claims to, and nodes of every kind work within the restrictions."""

from __future__ import annotations

import re
import signal
import subprocess
import sys

import pytest

from tests.system.cluster_harness import lone_node
from tests.system.recipes.deployment import MARKS, deployed
from tests.system.recipes.settings import Nginx, Pod, Unit

pytestmark = MARKS


def python(setting, code):
    command = [*setting.sandbox, sys.executable, "-c", code]
    return subprocess.run(command, cwd=setting.home, capture_output=True, text=True, timeout=60)


@pytest.mark.parametrize("setting", [Unit], indirect=True)
def test_the_unit_denies_system_calls_and_address_families(setting):
    assert python(setting, "import os; os.chown('.', -1, -1)").returncode == -signal.SIGSYS
    netlink = python(setting, "from socket import *; socket(); print('TCP'); socket(AF_NETLINK, SOCK_RAW)")
    assert netlink.stdout == "TCP\n"
    assert "Address family not supported" in netlink.stderr


@pytest.mark.parametrize("setting", [Pod], indirect=True)
def test_a_pod_can_write_only_to_its_volume(setting):
    assert python(setting, f"open('{setting.volume}/file', 'w')").returncode == 0
    assert "Read-only file system" in python(setting, "open('file', 'w')").stderr
    assert "No usable temporary directory" in python(setting, "import tempfile; tempfile.gettempdir()").stderr
    assert "not permitted" in python(setting, f"import os; os.chown('{setting.volume}/file', 1, 1)").stderr


@pytest.mark.parametrize("setting", [Nginx], indirect=True)
def test_nginx_refuses_large_bodies_and_cannot_be_bypassed(setting):
    with deployed(setting, 1) as cluster:
        put = "command curl -s -o answer -w '%{http_code}' --cacert $SADIK_TLS_CA -u default:$(<secret)"
        for size, status in (("100K", "204"), ("2M", "413")):
            cluster.run(f"head -c {size} /dev/zero >value")
            assert cluster.run(f"{put} -T value https://$SADIK_NODE/v1/kv/0/key") == status
        assert "nginx" in (cluster.home / "answer").read_text()
        assert "certificate" in cluster.run("SADIK_NODE=127.0.0.1:7380 sadik status", 1)


@pytest.mark.parametrize("setting", [Unit, Pod], indirect=True)
@pytest.mark.parametrize(
    "options",
    ["--processes 2 --process-ports 0 --sync always", "--engine lmdb", "--engine memory"],
)
def test_the_supervisor_and_each_engine_keep_within_the_restrictions(setting, options):
    node = lone_node(setting.volume / "data", options.split(), *setting.sandbox)
    try:
        assert {*node.pipeline([(b"SET", b"%d" % key, bytes(10_000)) for key in range(300)])} == {b"+OK"}
        assert node.command(b"EVAL", b"return redis.call('strlen', KEYS[1])", b"1", b"7") == b":10000"
        assert "memory" in options or node.command(b"SAVE") == b"+OK"
        assert [node.request("GET", path)[0] for path in ("/metrics", "/v1/overview")] == [200, 200]
        assert node.command(b"FLUSHALL") == b"+OK"
    finally:
        code = node.stop()
    assert (code, re.findall(".*Z (?:warning|error) .*", node.log.read_text())) == (0, [])
