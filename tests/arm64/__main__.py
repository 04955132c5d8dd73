"""Cross-builds the kernels for arm64, and tests them under qemu-user: ``make test-arm64``.

Everything goes into ``build/arm64``, so the host needs no arm64 packages, no binfmt_misc and no root:

``root/``    Debian's arm64 Python, unpacked, with arm64 wheels of the dependencies
``sadik/``   a copy of the sources, with the cross-built kernels

Arguments are passed to pytest instead of ``tests/kernels``, and then the mixed cluster does not run.
"""

from __future__ import annotations

import os
import platform
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from tests.arm64 import BUILD, PYTHON, SYSROOT, TREE
from tests.version_bounds import PYPROJECT, ROOT

COMPILER = "aarch64-linux-gnu-gcc"
PREREQUISITES = {
    COMPILER: "gcc-aarch64-linux-gnu",
    "/usr/aarch64-linux-gnu/include/stdio.h": "libc6-dev-arm64-cross",
    "qemu-aarch64": "qemu-user",
}
"""Programs and files, with their Debian packages."""
DEBIAN_PACKAGES = ["python3", "libpython3-dev", "libstdc++6"]
TEST_PACKAGES = [
    "hypothesis",
    "lupa",
    "pytest",
    "pytest-benchmark",
    "pytest-timeout",
    "redis",
    "async-timeout",
]
"""redis needs async-timeout on Debian 12's Python, but pip evaluates that condition for the host's."""
SOURCES = ["sadik", "csrc", "tests", "setup.py", "pyproject.toml", "README.md", "LICENSE"]
NEEDS_RLIMIT_AS = (
    "tests/kernels/test_small_differences.py::test_a_reader_that_ran_out_of_memory_raises_and_does_not_crash"
)
"""qemu-user ignores a program's limit on its address space, which would also limit the emulator."""

APT_CONFIGURATION = """
APT::Architecture "arm64";
#clear APT::Architectures;
APT::Architectures {{ "arm64"; }};
Dir::State "{0}";
Dir::State::status "/dev/null";
Dir::Cache "{0}";
#clear APT::Update;
"""
"""The host's package sources, but a private state in which nothing is installed, and no update hooks."""


def run(*command: object, **options) -> None:
    words = [str(word) for word in command]
    if subprocess.run(words, check=False, **options).returncode:
        sys.exit(f"failed: {shlex.join(words)}")


def check_prerequisites() -> None:
    if platform.machine() != "x86_64" or not shutil.which("apt-get"):
        sys.exit("make test-arm64 needs Debian on x86-64; on an arm64 machine, run `make test`")
    missing = [
        name for path, name in PREREQUISITES.items() if not (shutil.which(path) or Path(path).exists())
    ]
    if missing:
        sys.exit(f"make test-arm64 needs more packages: apt install {' '.join(missing)}")


def unpack_python() -> None:
    apt = BUILD / "apt"
    for directory in (apt / "lists/partial", apt / "archives/partial", SYSROOT / "usr/lib"):
        directory.mkdir(parents=True, exist_ok=True)
    (apt / "apt.conf").write_text(APT_CONFIGURATION.format(apt))
    apt_get = ["apt-get", "-qq", "--config-file", apt / "apt.conf"]
    run(*apt_get, "update")
    run(*apt_get, "install", "--download-only", "--no-install-recommends", *DEBIAN_PACKAGES)
    for package in (apt / "archives").glob("*.deb"):
        run("dpkg-deb", "--extract", package, SYSROOT)
    shutil.rmtree(apt)
    if not (SYSROOT / "lib").exists():
        (SYSROOT / "lib").symlink_to("usr/lib")
    # Without binfmt_misc, Linux cannot execute an arm64 program. With -0 this script becomes
    # sys.executable, so that tests can start Python in a subprocess.
    root = shlex.quote(str(SYSROOT))
    PYTHON.write_text(f'#!/bin/sh\nexec qemu-aarch64 -L {root} -0 "$0" {root}/usr/bin/python3 "$@"\n')
    PYTHON.chmod(0o755)


def python_version() -> str:
    return (SYSROOT / "usr/bin/python3").resolve().name.removeprefix("python")


def prepare_sysroot() -> None:
    """Download Python and the wheels, unless an earlier run has the same requirements."""
    requirements = [*PYPROJECT["project"]["dependencies"], *TEST_PACKAGES]
    constraints, stamp = ROOT / "tests/constraints.txt", BUILD / "requirements"
    wanted = repr([str(BUILD), DEBIAN_PACKAGES, requirements, constraints.read_text()])
    if stamp.exists() and stamp.read_text() == wanted:
        return
    print("downloading Python and its packages for arm64", flush=True)
    stamp.unlink(missing_ok=True)
    shutil.rmtree(SYSROOT, ignore_errors=True)
    unpack_python()
    packages = SYSROOT / "usr/lib/python3/dist-packages"
    run(
        *(sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"),
        *("--platform=manylinux_2_28_aarch64", "--platform=manylinux2014_aarch64", "--only-binary=:all:"),
        *("--python-version", python_version(), "--target", packages, "--constraint", constraints),
        *requirements,
    )
    (packages / "sadik.pth").write_text(f"{TREE}\n")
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
    version, include = python_version(), SYSROOT / "usr/include"
    environment = os.environ | {
        "SADIK_BUILD": "kernels",
        "CC": COMPILER,
        "LDSHARED": f"{COMPILER} -shared",
        # Debian's pyconfig.h includes that of the architecture from the second directory.
        "CPPFLAGS": shlex.join([f"-I{include}/python{version}", f"-idirafter{include}"]),
        "SETUPTOOLS_EXT_SUFFIX": f".cpython-{version.replace('.', '')}-aarch64-linux-gnu.so",
    }
    # egg_info registers the entry points of the engines, hashes and transports.
    run(
        sys.executable, "setup.py", "--quiet", "egg_info", "build_ext", "--inplace", cwd=TREE, env=environment
    )


def main(tests: list[str]) -> None:
    check_prerequisites()
    prepare_sysroot()
    build_kernels()
    pytest = ["-m", "pytest", "--timeout=1800"]
    run(PYTHON, *pytest, "--deselect", NEEDS_RLIMIT_AS, *(tests or ["tests/kernels"]), cwd=TREE)
    if not tests:
        run(sys.executable, *pytest, "tests/arm64/mixed_cluster.py", cwd=ROOT)


if __name__ == "__main__":
    main(sys.argv[1:])
