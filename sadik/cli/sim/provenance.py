"""The version and the commit of the running Sadik, for reports that others must be able to repeat."""

from __future__ import annotations

import json
import subprocess
from importlib import metadata
from pathlib import Path

import sadik


def version(root: Path = Path(sadik.__file__).parent.parent) -> str:
    """The version with its commit, such as ``0.3.0, commit e972991 with changes``.

    Args:
        root: The directory that has the package.
    """
    commit = _checkout_commit(root) if (root / ".git").exists() else _installed_commit()
    return f"{sadik.__version__}, commit {commit or 'unknown'}"


def _checkout_commit(root: Path) -> str:
    command = ["git", "-C", str(root), "describe", "--always", "--exclude=*", "--dirty= with changes"]
    try:
        return subprocess.run(command, capture_output=True, text=True, timeout=30, check=True).stdout.strip()
    except (OSError, subprocess.SubprocessError):
        return ""


def _installed_commit() -> str:
    """The commit that pip has noted, if it installed Sadik from a repository."""
    try:
        origin = json.loads(metadata.distribution("sadik").read_text("direct_url.json") or "{}")
    except (metadata.PackageNotFoundError, ValueError):
        return ""
    return str(origin.get("vcs_info", {}).get("commit_id", ""))[:12]
