"""An in-place build compiles what has changed, and Python never runs a stale or partial build."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests import quick_compiler

ROOT = Path(__file__).resolve().parent.parent
SUFFIX = sysconfig.get_config_var("EXT_SUFFIX")
COPIED = (
    *("setup.py", "pyproject.toml", "README.md", "LICENSE"),
    *("sadik/__init__.py", "sadik/sources.py", "sadik/kernels/__init__.py"),
)
SMALL_PROJECT = {
    "csrc/ring/ring.pyx": 'cdef extern from "outer.h":\n    int NUMBER\nnumber = NUMBER\n',
    "csrc/ring/outer.h": '#include "inner.h"\n',
    "csrc/ring/inner.h": "#define NUMBER 1\n",
    "sadik/kernels/native/__init__.py": "",
    "sadik/one/__init__.py": "",
    "sadik/one/probe.py": "number = 1\n",
    "sadik/one/probe.pxd": "",
    "sadik/two/__init__.py": "",
    "sadik/two/probe.py": "",
    "sadik/two/probe.pxd": "from sadik.one cimport (\n    probe,\n)\n",
}
PRINT_KERNEL = "from sadik.kernels import ring; print(ring.number)"

pytestmark = pytest.mark.deep


def python(tree, *arguments, **variables):
    environment = {name: value for name, value in os.environ.items() if not name.startswith("SADIK_")}
    environment |= quick_compiler.environment() | variables
    return subprocess.run(
        [sys.executable, *arguments], cwd=tree, env=environment, capture_output=True, text=True
    )


def try_build(tree, **variables):
    return python(tree, "setup.py", "--quiet", "build_ext", "--inplace", **variables)


def build(tree, **variables):
    result = try_build(tree, **variables)
    assert result.returncode == 0, result.stderr
    return result.stdout


def loaded(tree):
    """The file suffixes from which the two modules are loaded, and the number in the first."""
    imports = "import sadik.one.probe as one, sadik.two.probe as two"
    result = python(tree, "-B", "-c", f"{imports}; print(one.__file__[-2:], two.__file__[-2:], one.number)")
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


@pytest.fixture(scope="module")
def built(tmp_path_factory):
    tree = tmp_path_factory.mktemp("built")
    for name, text in (SMALL_PROJECT | {name: (ROOT / name).read_text() for name in COPIED}).items():
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        (tree / name).write_text(text)
    return tree, build(tree)


@pytest.fixture
def tree(built, tmp_path):
    return shutil.copytree(built[0], tmp_path / "tree")


def test_build_compiles_and_counts_modules_with_the_same_file_name(built):
    tree, output = built
    assert loaded(tree) == "so so 1"
    assert {"translating to C: 4 of 4 modules", "compiling: 4 of 4 modules"} <= set(output.splitlines())


def test_new_file_times_change_nothing(tree):
    for name in SMALL_PROJECT:
        (tree / name).touch()
    assert build(tree) == build(tree, SADIK_BUILD="kernels") == ""
    assert loaded(tree) == "so so 1"


def test_edited_module_runs_from_source_until_the_next_full_build(tree):
    """The edit keeps the size and has an old file time, like a restored backup."""
    (tree / "sadik/one/probe.py").write_text("number = 2\n")
    os.utime(tree / "sadik/one/probe.py", (0, 0))
    assert loaded(tree) == "py py 2"
    assert "Run `make build`" in build(tree, SADIK_BUILD="kernels")
    assert loaded(tree) == "py py 2"
    assert "compiling: 1 of 1" in build(tree)
    assert loaded(tree) == "so so 2"


def test_edited_declaration_rebuilds_the_modules_that_cimport_it(tree):
    (tree / "sadik/one/probe.pxd").write_text("cdef int added\n")
    assert loaded(tree) == "py py 1"
    assert "compiling: 2 of 2" in build(tree)


@pytest.mark.parametrize("lost", ["sadik/two/*.so", "sadik/*.so", "sadik/two/probe.pxd", ".built-*"])
def test_partial_build_runs_all_modules_from_source(tree, lost):
    next(tree.glob(lost)).unlink()
    assert loaded(tree) == "py py 1"


def test_naming_one_module_builds_all(tree):
    for name in ("other.py", "other.pxd"):
        (tree / "sadik" / name).touch()
    (tree / "sadik/one/probe.py").write_text("number = 2\n")
    build(tree, SADIK_BUILD="other")
    assert loaded(tree) == "so so 2"


def test_installed_package_needs_no_build_record(tree, tmp_path):
    shutil.copytree(tree / "sadik", tmp_path / "site/sadik")
    assert loaded(tmp_path / "site") == "so so 1"


def test_wheel_of_kernels_gets_no_modules_of_an_earlier_build(tree):
    assert python(tree, "setup.py", "build_ext", SADIK_BUILD="kernels").returncode == 0
    assert [path.name for path in tree.glob("build/lib.*/**/*.so")] == [f"ring{SUFFIX}"]


def test_stale_kernel_is_refused_until_it_is_rebuilt(tree):
    (tree / "csrc/ring/inner.h").write_text("#define NUMBER 2\n")
    assert re.search(r"csrc/ring/inner.h has changed.*make kernels", python(tree, "-c", PRINT_KERNEL).stderr)
    build(tree, SADIK_BUILD="kernels")
    assert python(tree, "-c", PRINT_KERNEL).stdout == "2\n"


def test_debug_build_and_ordinary_build_replace_each_other(tree):
    for debug in ("1", "0"):
        assert "compiling: 1 of 1" in build(tree, SADIK_BUILD="kernels", SADIK_DEBUG=debug)


def test_build_removes_compiled_modules_without_a_source(tree):
    """Git leaves them behind when a module moves, or is no longer compiled."""
    before = {*tree.glob("sadik/**/*.so")}
    for name in ("moved", "interpreted", "kernels/native/renamed"):
        (tree / f"sadik/{name}{SUFFIX}").touch()
    (tree / "sadik/interpreted.py").touch()
    build(tree, SADIK_BUILD="probe")
    assert {*tree.glob("sadik/**/*.so")} == before


@pytest.mark.parametrize(
    ("variables", "message"),
    [({"SADIK_BUILD": "ring,rnig"}, "no such kernel: rnig"), ({"CC": "no-cc"}, "no-cc is not installed")],
)
def test_invalid_build_variable_is_reported(tree, variables, message):
    assert message in try_build(tree, **variables).stderr


def test_incompatible_pointer_types_fail_the_build_with_any_compiler(tree):
    """GCC 14 rejects them, so an older compiler in CI must not let them pass."""
    (tree / "csrc/ring/ring.pyx").write_text(
        'cdef extern from "Python.h":\n    int PyType_Ready(object kind)\nPyType_Ready(int)\n'
    )
    result = try_build(tree)
    assert result.returncode
    assert re.search(r"error: .*incompatible-pointer-types", result.stderr)


def test_kernels_are_built_where_processes_are_not_forked(tree):
    """Each Cython worker process imports setup.py again where processes are not forked."""
    for name in ("csrc", "sadik/kernels/native"):
        shutil.rmtree(tree / name)
        shutil.copytree(ROOT / name, tree / name, ignore=shutil.ignore_patterns("*.so"))
    (tree / "start").mkdir()
    (tree / "start/sitecustomize.py").write_text(
        "import multiprocessing\nmultiprocessing.set_start_method('spawn')\n"
    )
    build(tree, SADIK_DEBUG="1", SADIK_BUILD="mapping,hints", PYTHONPATH=str(tree / "start"))
    built = [path.name.partition(".")[0] for path in tree.glob("sadik/kernels/native/*.so")]
    assert sorted(built) == ["hints", "mapping"]
