"""Which directory is chosen for temporary files. ``tests/system/test_read_only_root.py`` has real mounts."""

from __future__ import annotations

import tempfile

import pytest

from sadik.env import temporary
from sadik.errors import InvalidRequest


def test_the_first_writable_directory_is_chosen(tmp_path, monkeypatch):
    directories = [tmp_path / name for name in ("default", "nearby", "volume", "memory")]
    default, nearby, volume, memory = directories
    monkeypatch.setattr(tempfile, "tempdir", str(default))
    monkeypatch.setenv("SADIK_DATA", str(volume / "data"))
    monkeypatch.setattr(temporary, "_SHARED_MEMORY", str(memory))
    with pytest.raises(InvalidRequest, match="set TMPDIR"):
        temporary.temporary_root(nearby)
    for directory in reversed(directories):
        directory.mkdir()
        assert temporary.temporary_root(nearby) == str(directory)
        assert not any(directory.iterdir())
