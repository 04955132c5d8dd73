"""The digest of a build changes with its sources, and with nothing else."""

from __future__ import annotations

import shutil
from pathlib import Path

from sadik.api.overview.build import build_of


def test_digest_depends_only_on_source_files(tmp_path: Path) -> None:
    clone, installed = tmp_path / "clone", tmp_path / "installed"
    (clone / "node").mkdir(parents=True)
    (clone / "__init__.py").write_text("__version__ = '1.0'\n")
    (clone / "node" / "node.py").write_text("LIMIT = 1\n")
    shutil.copytree(clone, installed)
    (installed / "node" / "node.so").write_bytes(b"compiled")
    # Emacs leaves such a link beside a file that is being edited.
    (clone / "node" / ".#node.py").symlink_to("nowhere")
    assert build_of(clone) == build_of(installed)
    (clone / "node" / "node.py").write_text("LIMIT = 2\n")
    assert build_of(clone) != build_of(installed)
