"""Fallbacks for operating systems that lack a feature of Linux. The tests simulate each missing feature."""

from __future__ import annotations

import builtins
import errno
import fcntl
import mmap
import os
import resource

import pytest

from sadik.env import platforms
from sadik.env.files import SystemFiles


@pytest.fixture
def synced(monkeypatch) -> list[str]:
    """Names of the calls that made a file durable."""
    calls: list[str] = []
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, name, lambda descriptor, name=name: calls.append(name))
    return calls


def test_linux_syncs_data(synced, tmp_path):
    file = SystemFiles().open(str(tmp_path / "file"), create=True)
    file.sync()
    file.close()
    assert synced == ["fdatasync"]


def test_sync_without_fdatasync(monkeypatch, synced):
    monkeypatch.setattr(platforms, "_HAS_DATASYNC", False)
    platforms.sync_data(0)
    assert synced == ["fsync"]


@pytest.mark.parametrize(
    ("error", "expected"), [(None, []), (errno.ENOTSUP, ["fsync"]), (errno.EIO, errno.EIO)]
)
def test_macos_uses_full_fsync(monkeypatch, synced, error, expected):
    """If the file system does not support it, plain fsync is the fallback. A disk failure is an error."""

    def full_sync(descriptor: int, command: int) -> int:
        assert command == 51
        if error is not None:
            raise OSError(error, os.strerror(error))
        return 0

    monkeypatch.setattr(platforms, "_FULL_SYNC", 51)
    monkeypatch.setattr(platforms, "_HAS_DATASYNC", False)
    monkeypatch.setattr(fcntl, "fcntl", full_sync)
    if expected == errno.EIO:
        with pytest.raises(OSError, match="Input/output"):
            platforms.sync_data(0)
    else:
        platforms.sync_data(0)
        assert synced == expected


@pytest.mark.parametrize(
    ("own", "files", "expected"),
    [
        ("0::/", {"memory.max": "max"}, 8000),
        ("0::/", {"memory.max": "4096\n"}, 4096),
        ("0::/a/b", {"a/b/memory.max": "max", "a/memory.max": "500", "c/memory.max": "1"}, 500),
        ("0::/a", {"a/memory.max": "500", "a/memory.high": "400"}, 400),
        ("4:memory:/a", {"memory/a/memory.limit_in_bytes": "9223372036854771712"}, 8000),
        ("4:memory:/docker/x\n1:cpu:/", {"memory/memory.limit_in_bytes": "700"}, 700),
        ("4:memory:/task/x", {"memory/memory.stat": "rss 1\nhierarchical_memory_limit 600\n"}, 600),
    ],
)
def test_memory_limit_is_that_of_the_tightest_cgroup(tmp_path, monkeypatch, own, files, expected):
    monkeypatch.setattr(platforms, "machine_bytes", lambda: 8000)
    for name, text in {**files, "own": own}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert platforms.allowed_bytes(str(tmp_path), str(tmp_path / "own")) == expected


def test_mapped_files_do_not_count_as_resident_memory(tmp_path):
    with open(tmp_path / "file", "w+b") as file:
        file.truncate(64 << 20)
        before = platforms.resident_bytes()
        with mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapped:
            assert mapped.find(b"x") == -1
            assert platforms.resident_bytes() < before + (32 << 20)


def test_memory_is_reported_without_proc(monkeypatch):
    """INFO must also work in a container without /proc."""
    before = platforms.resident_bytes()
    assert before > 1 << 20
    assert 0.9 < platforms.peak_resident_bytes() / before < 1000

    def missing(path: str, **_: object) -> None:
        raise FileNotFoundError(errno.ENOENT, "No such file or directory", path)

    monkeypatch.setattr(builtins, "open", missing)
    assert platforms.resident_bytes() == platforms.peak_resident_bytes()
    monkeypatch.setattr(os, "sysconf", lambda name: int("not known"))
    assert platforms.machine_bytes() == 0


def limits(monkeypatch, soft: int, hard: int, most: int) -> list[int]:
    """Simulate a system that refuses limits above ``most``. Returns the list of the limits that get set."""
    granted: list[int] = []

    def set_limit(_: int, pair: tuple[int, int]) -> None:
        if pair[0] > most:
            raise ValueError("current limit exceeds maximum limit")
        granted.append(pair[0])

    monkeypatch.setattr(resource, "getrlimit", lambda _: (soft, hard))
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    return granted


@pytest.mark.parametrize(
    ("soft", "hard", "most", "granted"),
    [
        (1024, 1 << 20, 1 << 20, 11_088),
        (1024, 4096, 4096, 4096),
        (256, resource.RLIM_INFINITY, 10_240, 10_240),
        (256, resource.RLIM_INFINITY, 256, 256),
    ],
)
def test_open_file_limit_is_raised_to_what_the_system_allows(monkeypatch, soft, hard, most, granted):
    """macOS reports no hard limit, but still refuses high values."""
    asked = limits(monkeypatch, soft, hard, most)
    assert platforms.raise_open_files(11_088) == granted
    assert asked == ([granted] if granted != soft else [])


def test_sufficient_open_file_limit_is_unchanged(monkeypatch):
    asked = limits(monkeypatch, 65_536, 65_536, 65_536)
    assert platforms.raise_open_files(11_088) == 11_088
    assert asked == []


@pytest.mark.parametrize(
    ("outer", "inner", "cores"),
    [("max 100000", "max 100000", 8), ("350000 100000", "max 100000", 3), ("max 100000", "5000 100000", 1)],
)
def test_cores_within_the_quota_of_a_container(tmp_path, monkeypatch, outer, inner, cores) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: set(range(8)))
    (tmp_path / "pod").mkdir()
    (tmp_path / "cpu.max").write_text(f"{outer}\n")
    (tmp_path / "pod" / "cpu.max").write_text(f"{inner}\n")
    (tmp_path / "own").write_text("0::/pod\n")
    assert platforms.count_cores(str(tmp_path), str(tmp_path / "own")) == cores
    assert platforms.count_cores(str(tmp_path / "none"), str(tmp_path / "none")) == 8


@pytest.mark.parametrize(
    ("own", "quotas", "cores"),
    [
        pytest.param("4:cpu,cpuacct:/docker/7a", {"cpu,cpuacct": 200_000}, 2, id="container"),
        pytest.param("4:cpuacct,cpu:/", {"cpu": 250_000}, 2, id="own namespace"),
        pytest.param("1:cpu:/system/sadik", {"cpu": -1, "cpu/system/sadik": 300_000}, 3, id="service"),
        pytest.param("1:cpu:/pod/one", {"cpu/pod": 50_000, "cpu/pod/one": -1}, 1, id="parent"),
        pytest.param("1:cpu:/docker/7a/inner", {"cpu": 400_000, "cpu/inner": 300_000}, 3, id="nested"),
        pytest.param("1:cpu:/a", {"cpu/a": -1, "cpu/b": 100_000}, 8, id="none"),
        pytest.param("1:cpu:/", {"cpu": 6_400_000}, 8, id="more than there are"),
    ],
)
def test_cores_within_a_cgroup_v1_quota(tmp_path, monkeypatch, own, quotas, cores) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: set(range(8)))
    for group, quota in quotas.items():
        (tmp_path / group).mkdir(parents=True, exist_ok=True)
        (tmp_path / group / "cpu.cfs_quota_us").write_text(f"{quota}\n")
        (tmp_path / group / "cpu.cfs_period_us").write_text("100000\n")
    (tmp_path / "own").write_text(f"5:cpuset:/b\n{own}\n0::/\n")
    assert platforms.count_cores(str(tmp_path), str(tmp_path / "own")) == cores
