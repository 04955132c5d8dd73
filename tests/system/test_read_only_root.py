"""Backups, imports and exports where the root and ``/tmp`` are read-only, as in a pod."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.deep

READ_ONLY = """set -e
for place in $WRITABLE; do mount --bind "$place" "$place"; done
for place in /tmp /var/tmp /dev/shm $PROTECTED; do
    mount --rbind "$place" "$place"
    mount -o remount,bind,ro "$place"
done
mount -o remount,bind,ro /
cd /
exec "$@"
"""


@pytest.fixture
def confined(node):
    """Runs ``sadik`` in a mount namespace in which only the given directory is writable."""

    def run(*arguments, writable="", protected="", stdin=b"", **variables):
        command = ["unshare", "--mount", "sh", "-c", READ_ONLY, "sh", sys.executable, "-m", "sadik.cli.main"]
        command += ["--node", f"127.0.0.1:{node.http_port}", *map(str, arguments)]
        variables |= {"PATH": os.environ["PATH"], "WRITABLE": str(writable), "PROTECTED": str(protected)}
        return subprocess.run(command, env=variables, input=stdin, capture_output=True, timeout=120)

    if subprocess.run(["sh", "-c", "unshare --mount true"], capture_output=True).returncode:
        pytest.skip("mounting is not permitted")
    return run


def test_commands_find_a_writable_directory_or_name_tmpdir(node, confined, tmp_path):
    (volume := tmp_path / "volume").mkdir()
    backup = volume / "monday"
    node.command(b"SET", b"greeting", b"hello")

    def check(*arguments, **setting):
        result = confined(*arguments, writable=volume, **setting)
        assert result.returncode == 0, result.stderr
        assert os.listdir(volume) == ["monday"]
        return result.stdout

    check("backup", backup)
    check("restore", backup)
    check("verify", backup, protected=backup)
    node.command(b"DEL", b"greeting")
    check("import", backup, "--from-bucket", "0", protected=backup)
    assert node.command(b"GET", b"greeting") == b"hello"

    data = {"SADIK_DATA": str(volume / "data")}
    snapshot = check("export", "0", "--format", "rdb", **data)
    node.command(b"DEL", b"greeting")
    check("import", stdin=snapshot, **data)
    assert node.command(b"GET", b"greeting") == b"hello"

    for arguments in (["verify", backup], ["export", "0", "--format", "rdb"], ["import"]):
        result = confined(*arguments, stdin=snapshot, protected=tmp_path)
        assert (result.returncode, result.stderr.count(b"\n"), b"set TMPDIR" in result.stderr) == (1, 1, True)


def test_a_data_directory_on_a_read_only_mount_can_be_verified(node, confined, tmp_path):
    node.command(b"SET", b"greeting", b"hello")
    node.stop()
    result = confined("verify", node.directory, writable=tmp_path, protected=node.directory)
    assert (result.returncode, result.stderr) == (0, b"")
