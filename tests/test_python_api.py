"""The page of the public Python API agrees with the package and with the rest of the manual."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from pkgutil import resolve_name

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"
ROWS = re.findall(r"^\| `(sadik[\w.]*)` \|(.*)", (DOCS / "python-api.md").read_text(), re.MULTILINE)
LISTED = {f"{module}.{name}" for module, names in ROWS for name in re.findall(r"`(\w+)`", names)}


def imports_in(path: Path) -> Iterator[str]:
    text = path.read_text()
    if path.suffix == ".ipynb":
        text = "\n".join("".join(cell["source"]) for cell in json.loads(text)["cells"])
    yield from re.findall(r"\bimport (sadik\.[\w.]+)", text)
    for module, names in re.findall(r"\bfrom (sadik\b[\w.]*) import (\([^)]*\)|[\w, ]+)", text):
        yield from (f"{module}.{name}" for name in re.findall(r"(\w+)(?: as \w+)?", names))


def test_each_listed_name_imports():
    assert "sadik.hashing.Ring" in LISTED
    for name in sorted(LISTED):
        resolve_name(name)


def test_each_import_in_the_manual_is_listed():
    """The scripts at the top of docs/ generate pages, and docs/inside is about internals."""
    paths = [ROOT / "README.md", *DOCS.rglob("*.md"), *DOCS.rglob("*.ipynb"), *DOCS.glob("*/**/*.py")]
    imported = {name for path in paths if DOCS / "inside" not in path.parents for name in imports_in(path)}
    assert "sadik.client.SyncClient" in imported
    assert imported - LISTED - {module for module, _ in ROWS} == set()
