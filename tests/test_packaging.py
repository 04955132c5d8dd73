"""The source distribution builds a wheel, and the wheel runs on a machine without a compiler."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import zipfile
from pathlib import Path

import pytest

import sadik
from sadik import kernels
from tests import quick_compiler, version_bounds
from tests.kernels.library_types import check_library_types

ROOT = Path(__file__).resolve().parent.parent
LEFT_OUT = shutil.ignore_patterns(
    *(".*", "build", "dist", "*.egg-info", "*.so", "__pycache__", "sadik-data"),
)
WITH_HEADERS = ("log/mapping", "log/segment", "ring/digest")

pytestmark = [pytest.mark.deep, pytest.mark.timeout(600)]


def run(*command: str | Path, **options) -> str:
    """Return the stdout of a command that must succeed. Its stderr is appended to the list ``told``."""
    stderr_sink = options.pop("told", [])
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(("SADIK_", "PYTHON"))
    }
    options.setdefault("env", environment | options.pop("more", {}))
    result = subprocess.run(
        [str(item) for item in command], capture_output=True, text=True, timeout=540, check=False, **options
    )
    assert result.returncode == 0, f"{' '.join(map(str, command))}\n{result.stdout}\n{result.stderr}"
    stderr_sink.append(result.stderr)
    return result.stdout


@pytest.fixture(scope="module")
def sdist(tmp_path_factory) -> Path:
    """The source distribution, built from a copy of the tree, because building writes next to the sources."""
    directory = tmp_path_factory.mktemp("sdist")
    tree = shutil.copytree(ROOT, directory / "tree", ignore=LEFT_OUT)
    run(sys.executable, "-m", "build", "--sdist", "--no-isolation", "--outdir", directory, tree)
    (archive,) = directory.glob("*.tar.gz")
    return archive


@pytest.fixture(scope="module")
def wheel(sdist, tmp_path_factory) -> Path:
    """The wheel, built from the source distribution.

    It reuses this tree's build, which setup.py accepts only for targets whose inputs have the same content.
    """
    directory = tmp_path_factory.mktemp("wheel")
    with tarfile.open(sdist) as archive:
        archive.extractall(directory, filter="data")
    (tree,) = (path for path in directory.iterdir() if path.is_dir())
    for declared in (ROOT / "sadik").rglob("*.pxd"):
        for path in filter(Path.exists, (declared, declared.with_suffix(".py"))):
            assert (tree / path.relative_to(ROOT)).read_bytes() == path.read_bytes()
    for built in (*ROOT.glob("build/lib.*"), *ROOT.glob("build/temp.*")):
        shutil.copytree(built, tree / "build" / built.name, ignore=shutil.ignore_patterns("*.o", "*.py*"))
    # These are built again: a module that uses declarations of all kinds, and the kernels that have headers.
    for path in (
        tree / "sadik/api/resp/batching/batcher.py",
        *(tree / f"csrc/{name}.pyx" for name in WITH_HEADERS),
    ):
        path.write_text(path.read_text() + "\n")
    build = ("-m", "build", "--wheel", "--no-isolation", "--outdir", directory, tree)
    errors: list[str] = []
    output = run(sys.executable, *build, more=quick_compiler.environment(), told=errors)
    # A first-time builder mistakes a compiler warning for a failure.
    lines = (output + errors[0]).splitlines()
    assert [line for line in lines if re.search(r"\.h:.* warning: ", line)] == []
    (archive,) = directory.glob("*.whl")
    return archive


@pytest.fixture(scope="module")
def python(wheel, tmp_path_factory) -> Path:
    """The interpreter of a fresh environment with the wheel, and with the dependencies of this one."""
    directory = tmp_path_factory.mktemp("environment")
    run(sys.executable, "-m", "venv", "--without-pip", directory)
    python = directory / "bin" / "python"
    # Packages found by way of a .pth file have their own .pth files ignored, so an editable Sadik stays out.
    (site,) = directory.glob("lib/python*/site-packages")
    (site / "dependencies.pth").write_text(
        f"{sysconfig.get_path('purelib')}\n{sysconfig.get_path('platlib')}\n"
    )
    install = ("install", "--quiet", "--no-deps", "--no-index", "--disable-pip-version-check", wheel)
    run(sys.executable, "-m", "pip", "--python", python, *install)
    return python


def test_source_distribution_has_all_that_a_build_needs(sdist):
    """Kernel sources and their includes, documents and tests; no images and no build products."""
    with tarfile.open(sdist) as archive:
        names = {name.partition("/")[2] for name in archive.getnames()}
    sources = [*(ROOT / "csrc").glob("*/*"), *(ROOT / "sadik").rglob("*.pxd")]
    needed = [path.relative_to(ROOT).as_posix() for path in sources]
    documents = [path for path in ROOT.glob("docs/**/*.*") if path.suffix not in (".png", ".pyc")]
    needed += [path.relative_to(ROOT).as_posix() for path in (*ROOT.glob("*.md"), *documents)]
    needed += ["LICENSE", "Makefile", "setup.py", "sadik/py.typed", "tests/test_tree.py"]
    assert [name for name in needed if name not in names] == []
    assert [name for name in names if name.endswith((".so", ".pyc", ".png"))] == []


def test_wheel_has_kernels_references_and_marker(wheel):
    """A wheel without kernels would not run, and one without their references would have no types."""
    with zipfile.ZipFile(wheel) as archive:
        names = archive.namelist()
    suffix = sysconfig.get_config_var("EXT_SUFFIX")
    for name in kernels.NAMES:
        assert f"sadik/kernels/native/{name}{suffix}" in names
        assert f"sadik/kernels/reference/{name}.py" in names
    for path in (ROOT / "sadik").rglob("*.pxd"):
        assert path.relative_to(ROOT).with_suffix(suffix).as_posix() in names
    assert {"sadik/py.typed", "sadik/commands/handlers/lua/sandbox.lua"} <= set(names)
    assert any(name.endswith("/licenses/LICENSE") for name in names)
    extra = [name for name in names if not re.match(r"sadik(-[\w.]+\.dist-info)?/", name)]
    assert extra == [], "only the package belongs in a wheel"
    assert not re.search(r"none-any", wheel.name), "a wheel with kernels is of one platform"


def test_installed_wheel_runs_without_compiler(python, tmp_path):
    """Every kernel and every module imports from the wheel where there is no compiler and no source."""
    code = (
        "import importlib, pkgutil, sadik\n"
        "from sadik import kernels\n"
        "for name in kernels.NAMES: print(getattr(kernels, name).__file__)\n"
        "for module in pkgutil.walk_packages(sadik.__path__, 'sadik.'):\n"
        "    importlib.import_module(module.name)\n"
        "print(sadik.__file__)\n"
    )
    bare = {"PATH": str(python.parent), "CC": "/bin/false"}
    files = run(python, "-I", "-c", code, cwd=tmp_path, env=bare).split()
    assert len(files) == len(kernels.NAMES) + 1
    site = python.parent.parent
    assert [path for path in files if not Path(path).is_relative_to(site)] == []
    assert all(path.endswith(".so") for path in files[:-1])


def test_installed_libraries_have_types_and_help(python, tmp_path):
    check_library_types(python, tmp_path, tmp_path / "cache")
    assert "increment(self, actor" in run(python, "-m", "pydoc", "sadik.causality.VectorClock", cwd=tmp_path)


def test_installed_wheel_runs_its_compiled_modules(python, tmp_path):
    code = "from sadik.commands.execution import loop; print(loop.__file__)"
    assert run(python, "-I", "-c", code, cwd=tmp_path).endswith(".so\n")


def test_installed_command_reports_its_version(python, tmp_path):
    """The script of the wheel starts, and is the version that was built."""
    assert run(python.parent / "sadik-node", "--version", cwd=tmp_path) == f"sadik-node {sadik.__version__}\n"


def test_programs_run_with_the_lowest_declared_dependencies(tmp_path):
    """``make test-versions`` also builds with the lowest Cython, and runs the short suite."""
    pins = version_bounds.lowest(version_bounds.PYPROJECT["project"]["dependencies"])
    run(sys.executable, "-m", "pip", "install", "--no-compile", "--target", "site", *pins, cwd=tmp_path)
    more = {"PYTHONPATH": str(tmp_path / "site")}
    program = Path(sys.executable).with_name("sadik")
    assert "doctor" in run(program, "--help", cwd=tmp_path, more=more)
    run(program, "sim", "scenario", ROOT / "docs/scenarios/hinted-handoff.txt", cwd=tmp_path, more=more)
    node = "from sadik.testing import Cluster\nwith Cluster() as cluster: cluster.client.put('k', b'v')"
    run(sys.executable, "-c", node, cwd=tmp_path, more=more)


def test_manual_installs_from_a_repository(tmp_path):
    """The page's command works with a real URL, and the package provides the extras that it names."""
    tree = shutil.copytree(ROOT, tmp_path / "tree", ignore=LEFT_OUT)
    author = ("-c", "user.name=tests", "-c", "user.email=tests@localhost")
    for words in (["init", "--quiet"], ["add", "."], [*author, "commit", "--quiet", "--message", "all"]):
        run("git", *words, cwd=tree)
    page = (ROOT / "docs/install.md").read_text()
    (wanted,) = re.findall(r"pip install '(.+ @ git\+)URL'$", page, re.MULTILINE)
    options = ("--target", tmp_path / "site", "--no-deps", "--no-index", "--no-build-isolation")
    command = ("-m", "pip", "install", *options, f"{wanted}file://localhost{tree}")
    # Another test builds the kernels.
    run(sys.executable, *command, more={"SADIK_BUILD": "none"})
    assert (tmp_path / "site/sadik/__init__.py").read_text() == (ROOT / "sadik/__init__.py").read_text()
    (metadata,) = tmp_path.glob("site/sadik-*/METADATA")
    for part in re.findall(r"[\w-]+", wanted.partition("[")[2].partition("]")[0]):
        assert f"Provides-Extra: {part}\n" in metadata.read_text()


GUARDED = """
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>
#include "guard.h"
static void touch(void *address) { (void)*(volatile char *)address; }
int probe(void) {
    char name[] = "guarded-XXXXXX";
    int file = mkstemp(name);
    unlink(name);
    if (ftruncate(file, 8192) || guard_install()) return 2;
    char *map = mmap(NULL, 8192, PROT_READ, MAP_SHARED, file, 0);
    int there = guard_run(touch, map + 5000);
    if (ftruncate(file, 0)) return 2;
    return there == 0 && guard_run(touch, map + 5000) == -1 ? 0 : 1;
}
"""
LOADER = """
#include <dlfcn.h>
#include <stdio.h>
int main(int count, char **names) {
    void *module = dlopen(names[1], RTLD_NOW);
    if (module == NULL) { fputs(dlerror(), stderr); return 3; }
    return ((int (*)(void))dlsym(module, "probe"))();
}
"""


@pytest.mark.parametrize("compiler", ["gcc", "musl-gcc"])
def test_mmap_guard_loads_with_each_c_library(tmp_path, compiler):
    """musl cannot dlopen a module with initial-exec thread-local storage. Debian has musl-gcc in
    musl-tools."""
    if shutil.which(compiler) is None:
        pytest.skip(f"{compiler} is not installed")
    (tmp_path / "guarded.c").write_text(GUARDED)
    (tmp_path / "loader.c").write_text(LOADER)
    include = ROOT / "csrc" / "log"
    run(compiler, "-Wall", "-shared", "-fPIC", f"-I{include}", "guarded.c", "-o", "guarded.so", cwd=tmp_path)
    run(compiler, "loader.c", "-o", "loader", cwd=tmp_path)
    run(tmp_path / "loader", "./guarded.so", cwd=tmp_path)
