"""The settings in which recipes run: plain, under the systemd unit's filter, in a pod, and behind nginx.

Each is read from its file in ``docs/deploy``, so a change of that file changes the tests.
"""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import pytest

from tests.certificates import Authority
from tests.examples import ROOT
from tests.system.cluster_harness import ClusterNode, free_ports, wait_until

DEPLOY: Final = ROOT / "docs" / "deploy"


def find_program(name: str) -> str:
    """The path of a program, also in /usr/sbin. Skips the test if it is missing."""
    return shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin") or pytest.skip(
        f"{name} is not installed"
    )


class Plain(ExitStack):
    """No restrictions. The other settings override what they restrict.

    Attributes:
        home: The working directory of the operator and the nodes.
        volume: The directory that contains the nodes' data directories.
        sandbox: The command that runs each node and each ``sadik`` command.
    """

    def __init__(self, home: Path) -> None:
        super().__init__()
        self.home, self.volume = home, home / "sadik-data"
        self.volume.mkdir(exist_ok=True)
        self.sandbox: Sequence[str] = ()

    def backup_directory(self) -> Path:
        """A directory on another disk than the data, so that backups are fetched over HTTP."""
        return Path(self.enter_context(TemporaryDirectory(dir="/dev/shm")))

    def connect(self, nodes: Sequence[ClusterNode]) -> str:
        """Make the nodes reachable with the current ``ca.pem``, and return the operator's variables."""
        return f"SADIK_NODE=127.0.0.1:{nodes[0].http_port} SADIK_TLS_CA=ca.pem"


@cache
def _groups() -> dict[str, list[str]]:
    """The members of each of systemd's groups of system calls."""
    listing = subprocess.run(
        [find_program("systemd-analyze"), "syscall-filter"], capture_output=True, text=True, check=True
    ).stdout
    groups = re.findall(r"^(@\S+)\n((?: +.*\n)+)", listing, re.M)
    return {name: re.findall(r"^ +([@\w-]+)$", members, re.M) for name, members in groups}


def _expand(names: Iterable[str]) -> set[str]:
    return {call for name in names for call in (_expand(_groups()[name]) if name[0] == "@" else [name])}


def filter_of(unit: str, *, kills: bool) -> list[str]:
    """A command that applies the system call filter, address families and umask of a unit's text.

    Args:
        kills: A denied call kills the process, instead of returning the unit's error number.
    """

    def values(key: str) -> list[str]:
        return re.findall(rf"^{key}=(.*)", unit, re.M)

    allowed: set[str] = set()
    for rule in values("SystemCallFilter"):
        calls = _expand(rule.removeprefix("~").split())
        allowed = allowed - calls if rule.startswith("~") else allowed | calls
    [error], [families], [umask] = map(values, ("SystemCallErrorNumber", "RestrictAddressFamilies", "UMask"))
    return [
        *("sh", "-c", f'umask {umask}; exec "$@"', "sh"),
        *(sys.executable, "-I", "-S", str(Path(__file__).with_name("seccomp.py"))),
        *("kill" if kills else error, ",".join(_expand(["@known"]) - allowed), families.replace(" ", ",")),
    ]


class Unit(Plain):
    """The filter of ``sadik.service``. A denied call kills, because a program may ignore the unit's EPERM."""

    def __init__(self, home: Path) -> None:
        super().__init__(home)
        self.sandbox = filter_of((DEPLOY / "sadik.service").read_text(), kills=True)


_READ_ONLY_ROOT: Final = """set -e
mount --rbind "$0" "$0"
for target in $(findmnt --list --noheadings --output TARGET | grep -Ev "^(/proc|/sys|/dev|$0)(/|$)"); do
    # A mount that another one hides cannot be changed, and cannot be written either.
    mount -o remount,bind,ro "$target" 2>/dev/null || true
done
cd "$PWD"
exec "$@"
"""


class Pod(Plain):
    """The container of ``kubernetes.yaml``: only its volume is writable, and it has no capabilities.

    The working directory is read-only, as after ``kubectl exec``.
    """

    def __init__(self, home: Path) -> None:
        super().__init__(home)
        if subprocess.run([find_program("unshare"), "--mount", "true"], capture_output=True).returncode:
            pytest.skip("mounting is not permitted")
        resources = pytest.importorskip("yaml").safe_load_all((DEPLOY / "kubernetes.yaml").read_text())
        [nodes] = (resource for resource in resources if resource["kind"] == "StatefulSet")
        [container] = nodes["spec"]["template"]["spec"]["containers"]
        security = container["securityContext"]
        [data] = re.findall(r"SADIK_DATA=(\S+)", (DEPLOY / "Containerfile").read_text())
        writable = [
            Path(mount["mountPath"]) for mount in container["volumeMounts"] if not mount.get("readOnly")
        ]
        assert writable == [Path(data).parent], "this setting provides only the data volume"
        assert security["readOnlyRootFilesystem"]
        dropped = ",".join(f"-{name.lower()}" for name in security["capabilities"]["drop"])
        self.sandbox = [
            *("unshare", "--mount", "sh", "-c", _READ_ONLY_ROOT, str(self.volume)),
            *("setpriv", f"--bounding-set={dropped}", f"--inh-caps={dropped}"),
            *([] if security["allowPrivilegeEscalation"] else ["--no-new-privs"]),
            *("env", "-u", "TMPDIR", "-u", "TEMP", "-u", "TMP"),
        ]

    def backup_directory(self) -> Path:
        (directory := self.volume / "backups").mkdir()
        return directory


_NGINX_MAIN: Final = """daemon off;
master_process off;
pid nginx.pid;
events {}
http {
    access_log access.log;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    include sadik.conf;
}
"""


class Nginx(Plain):
    """nginx with ``nginx.conf`` and its default limits.

    The operator trusts only the proxy's CA, so ``sadik`` cannot go around the proxy.
    """

    def __init__(self, home: Path) -> None:
        super().__init__(home)
        self._program, self.directory = find_program("nginx"), home / "nginx"
        self.directory.mkdir()
        authority = Authority(self.directory, days=(-1, 900))
        self.ca, self._files = authority.files.cert, authority.issue(hosts=["127.0.0.1"], days=(-1, 900))
        [self.port] = free_ports(1)
        self._running = self.enter_context(ExitStack())

    def connect(self, nodes: Sequence[ClusterNode]) -> str:
        text = (DEPLOY / "nginx.conf").read_text()
        for shipped, local in {
            "listen 443": f"listen 127.0.0.1:{self.port}",
            "/etc/sadik/proxy.pem": self._files.cert,
            "/etc/sadik/proxy.key": self._files.key,
            "/etc/sadik/ca.pem": self.home / "ca.pem",
            "proxy_ssl_name sadik": "proxy_ssl_name db1",
            **{f"db{number + 1}:7380": f"127.0.0.1:{nodes[number].http_port}" for number in range(3)},
        }.items():
            assert shipped in text
            text = text.replace(shipped, str(local))
        (self.directory / "sadik.conf").write_text(text)
        (self.directory / "nginx.conf").write_text(_NGINX_MAIN)
        self._running.close()
        command = [self._program, "-p", self.directory, "-c", "nginx.conf", "-e", "error.log"]
        self._running.callback(self._running.enter_context(subprocess.Popen(command)).kill)
        wait_until(lambda: socket.create_connection(("127.0.0.1", self.port)), 30, "nginx listens").close()
        return f"SADIK_NODE=127.0.0.1:{self.port} SADIK_TLS_CA={self.ca}"


RESTRICTED: Final = (Unit, Pod, Nginx)
