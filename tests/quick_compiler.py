"""A C compiler for the builds that tests make. These tests measure no speed, so it does not optimise.

It also takes the object file of this tree's own build for a module whose C file is the same.
"""

from __future__ import annotations

import filecmp
import os
import shlex
import shutil
import sys
import sysconfig
from pathlib import Path

BUILD = Path(__file__).resolve().parent.parent / "build"
TRANSLATED = BUILD / "cython" / "sadik"
OBJECTS = BUILD / f"temp.{sysconfig.get_platform()}-{sys.implementation.cache_tag}" / "build/cython/sadik"
DEBUG_TRANSLATED = Path("build/debug/sadik")


def environment() -> dict[str, str]:
    """The variables by which setuptools uses this compiler."""
    real = os.environ.get("CC") or sysconfig.get_config_var("CC")
    return {"CC": f"{shlex.join([sys.executable, '-I', '-S', __file__])} {real}"}


def lend_modules(tree: Path) -> None:
    """Give the debug build in a copy of this tree the C files of the compiled modules, but not of kernels.

    The files keep their times, so Cython replaces those that are older than their sources.
    """
    if TRANSLATED.exists():
        shutil.copytree(TRANSLATED, tree / DEBUG_TRANSLATED)


def built_object(source: Path) -> Path | None:
    """The object file that this tree has made from the same C code."""
    if not source.is_relative_to(DEBUG_TRANSLATED):
        return None
    name = source.relative_to(DEBUG_TRANSLATED)
    own, built = TRANSLATED / name, OBJECTS / name.with_suffix(".o")
    is_current = own.exists() and built.exists() and built.stat().st_mtime >= own.stat().st_mtime
    return built if is_current and filecmp.cmp(source, own, shallow=False) else None


def main(words: list[str]) -> None:
    if "-c" in words and (built := built_object(Path(words[words.index("-c") + 1]))):
        shutil.copyfile(built, words[words.index("-o") + 1])
    else:
        os.execvp(words[0], [*words, "-O0", "-g0"])


if __name__ == "__main__":
    main(sys.argv[1:])
