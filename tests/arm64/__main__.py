"""Cross-builds the kernels for arm64, and tests them under qemu-user: ``make test-arm64``.

Everything goes into ``build/arm64``, so the host needs no arm64 packages, no binfmt_misc and no root:

``python/``  conda-forge's arm64 build of the running Python version, with arm64 wheels of the dependencies
``gcc/``     conda-forge's newest cross compiler, with the C library for arm64
``sadik/``   a copy of the sources, with the cross-built kernels

Arguments are passed to pytest instead of ``tests/kernels``, and then the mixed cluster does not run.
"""

import os
import platform
import shlex
import shutil
import subprocess
import sys
import sysconfig

from tests.arm64 import BUILD, PYTHON, TREE
from tests.version_bounds import PYPROJECT, ROOT

VERSION = sysconfig.get_python_version()
PREFIX, GCC = BUILD / "python", BUILD / "gcc"
TARGET = "aarch64-conda-linux-gnu"
PREREQUISITES = {
    "micromamba": "see https://mamba.readthedocs.io",
    "qemu-aarch64": "on Debian: apt install qemu-user",
}
TEST_PACKAGES = ["hypothesis", "lupa", "pytest", "pytest-benchmark", "pytest-timeout", "redis"]
SOURCES = ["sadik", "csrc", "tests", "setup.py", "pyproject.toml", "README.md", "LICENSE"]
NEEDS_RLIMIT_AS = (
    "tests/kernels/test_small_differences.py::test_a_reader_that_ran_out_of_memory_raises_and_does_not_crash"
)
"""qemu-user ignores a program's limit on its address space, which would also limit the emulator."""


def run(*command: object, **options) -> None:
    words = [str(word) for word in command]
    if subprocess.run(words, check=False, **options).returncode:
        sys.exit(f"failed: {shlex.join(words)}")


def check_prerequisites() -> None:
    if (sys.platform, platform.machine()) != ("linux", "x86_64"):
        sys.exit("make test-arm64 needs Linux on x86-64; on an arm64 machine, run `make test`")
    if missing := [f"{name} ({hint})" for name, hint in PREREQUISITES.items() if not shutil.which(name)]:
        sys.exit(f"make test-arm64 needs {' and '.join(missing)}")


def download() -> None:
    """Download Python, the compiler and the wheels, unless an earlier run has the same requirements."""
    requirements = [*PYPROJECT["project"]["dependencies"], *TEST_PACKAGES]
    constraints, stamp = ROOT / "tests/constraints.txt", BUILD / "requirements"
    wanted = repr([str(BUILD), VERSION, requirements, constraints.read_text()])
    if stamp.exists() and stamp.read_text() == wanted:
        return
    print("downloading the compiler, Python and its packages for arm64", flush=True)
    shutil.rmtree(BUILD, ignore_errors=True)
    create = ["micromamba", "create", "--quiet", "--yes", "--override-channels", "--channel=conda-forge"]
    private = os.environ | {"CONDA_PKGS_DIRS": str(BUILD / "downloads"), "MAMBA_REGISTER_ENVS": "false"}
    run(*create, "--prefix", GCC, "gcc_impl_linux-aarch64", env=private)
    run(
        *create, "--prefix", PREFIX, "--platform=linux-aarch64", f"python={VERSION}", "libstdcxx", env=private
    )
    packages = PREFIX / f"lib/python{VERSION}/site-packages"
    run(
        *(sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"),
        *("--platform=manylinux_2_28_aarch64", "--platform=manylinux2014_aarch64", "--only-binary=:all:"),
        *("--target", packages, "--constraint", constraints, *requirements),
    )
    (packages / "sadik.pth").write_text(f"{TREE}\n")
    # Without binfmt_misc, Linux cannot execute an arm64 program. With -0 this script becomes
    # sys.executable, so that tests can start Python in a subprocess.
    sysroot, python = (shlex.quote(str(path)) for path in (GCC / TARGET / "sysroot", PREFIX / "bin/python3"))
    PYTHON.write_text(f'#!/bin/sh\nexec qemu-aarch64 -L {sysroot} -0 "$0" {python} "$@"\n')
    PYTHON.chmod(0o755)
    stamp.write_text(wanted)


def build_kernels() -> None:
    """Cython and the compiler run natively. ``setup.py`` rebuilds only what has changed."""
    TREE.mkdir(exist_ok=True)
    for name in SOURCES:
        if (ROOT / name).is_dir():
            shutil.rmtree(TREE / name, ignore_errors=True)
            shutil.copytree(ROOT / name, TREE / name, ignore=shutil.ignore_patterns("*.so"))
        else:
            shutil.copy2(ROOT / name, TREE)
    compiler = shlex.quote(f"{GCC}/bin/{TARGET}-gcc")
    environment = os.environ | {
        "SADIK_BUILD": "kernels",
        "CC": compiler,
        # The linker would otherwise warn about the libgcc_s beside the host's Python.
        "LDSHARED": f"{compiler} -shared -static-libgcc",
        # These replace the flags of the host's Python, which may be for x86-64 only.
        "CFLAGS": shlex.join(["-fno-strict-overflow", f"-I{PREFIX}/include/python{VERSION}"]),
        "SETUPTOOLS_EXT_SUFFIX": f".{sys.implementation.cache_tag}-aarch64-linux-gnu.so",
    }
    # egg_info registers the entry points of the engines, hashes and transports.
    run(
        sys.executable, "setup.py", "--quiet", "egg_info", "build_ext", "--inplace", cwd=TREE, env=environment
    )


def main(tests: list[str]) -> None:
    check_prerequisites()
    download()
    build_kernels()
    pytest = ["-m", "pytest", "--timeout=1800"]
    run(PYTHON, *pytest, "--deselect", NEEDS_RLIMIT_AS, *(tests or ["tests/kernels"]), cwd=TREE)
    if not tests:
        run(sys.executable, *pytest, "tests/arm64/mixed_cluster.py", cwd=ROOT)


if __name__ == "__main__":
    main(sys.argv[1:])
