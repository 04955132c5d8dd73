"""Builds the kernels: every ``csrc/<folder>/<name>.pyx`` becomes ``sadik.kernels.native.<name>``.

A Python module of ``sadik/`` that has a ``.pxd`` file beside it is compiled, too, under its own name.

Environment:
    SADIK_DEBUG=1           every Cython and C check on, no optimisation (``make debug``)
    SADIK_BUILD=ring,merkle only these kernels or modules; ``kernels`` for all kernels, ``none`` for nothing
"""

import os
import re
import sys
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor, as_completed
from pathlib import Path

from Cython.Build import cythonize
from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.modified import newer

DEBUG = os.environ.get("SADIK_DEBUG") == "1"
ONLY = [name for name in os.environ.get("SADIK_BUILD", "").split(",") if name]
JOBS = os.cpu_count() or 1
SOURCES = Path("csrc")
FOLDERS = sorted(str(path) for path in SOURCES.glob("*/"))
HEADERS = {path.name: path for path in SOURCES.glob("*/*.h")}
# A kernel whose classes others cimport has its .pxd beside its stub, as cimport follows packages.
DECLARATIONS = Path("sadik/kernels/native")
BUILD = Path("build/debug" if DEBUG else "build/cython")

# Checks are off only behind validation at each kernel's entry; the debug build turns them back on. All but
# nonecheck: it refuses attributes of self in nogil methods. Arguments that may not be None say so.
DIRECTIVES = {
    "language_level": 3,
    "embedsignature": False,
    # Objects of kernels pickle if they say how. The code to refuse it in the others takes long to compile.
    "auto_pickle": False,
    "boundscheck": DEBUG,
    "wraparound": False,
    "initializedcheck": DEBUG,
    "overflowcheck": DEBUG,
    "cdivision": not DEBUG,
}
# A compiled module must do what its source does, so it keeps Python's checks and Python's arithmetic. Its
# annotations are for mypy, and its C types are in the .pxd.
MODULE_DIRECTIVES = {
    "language_level": 3,
    "auto_pickle": False,
    "annotation_typing": False,
    # Built-in functions take less memory than Cython's own, and are called faster.
    "binding": False,
    "nonecheck": True,
    "overflowcheck": True,
}
# Programs import these kernels, whose functions behave like those of Python.
PUBLIC_KERNELS = ["digest", "merkle", "ring", "vclock", "versions"]
BUILT_IN_FUNCTIONS = {"binding": False, "embedsignature": True, "embedsignature.format": "clinic"}
# -fno-plt saves a jump in each call of the interpreter's library. The parameter tells GCC that Cython's error
# checks never fail. Otherwise it expects a tenth of them to fail, and hardly optimises long functions.
OPTIMISE = ["-O3", "-g0", "-DNDEBUG", "-fno-plt", "--param=builtin-expect-probability=100"]
DIAGNOSTICS = [
    # GCC 14 rejects these, so a build with any other compiler must fail on them too.
    "-Werror=incompatible-pointer-types",
    "-Werror=implicit-function-declaration",
    "-Werror=implicit-int",
    # Cython's overflow checks pass the operands of a pointer subtraction as integers.
    "-Wno-int-conversion" if DEBUG else "-Werror=int-conversion",
    # Clang would warn about each option that only GCC has.
    "-Wno-unused-command-line-argument",
    "-Wno-unknown-warning-option",
]
# Cython's code for `X | None`, coroutines and async generators triggers these warnings without a fault.
MODULE_DIAGNOSTICS = ["-Wno-array-bounds", "-Wno-maybe-uninitialized", "-Wno-unused-function"]
COMPILE = (["-O0", "-g", "-UNDEBUG"] if DEBUG else OPTIMISE) + DIAGNOSTICS
# As fast at -O2, which compiles sooner: memory, checksums, objects or the system hold them up.
FAST_ENOUGH = [] if DEBUG else ["frames", "mapping", "merkle", "segment"]

KERNELS = sorted(SOURCES.glob("*/*.pyx"))
MODULES = sorted(
    path.with_suffix(".py") for path in Path("sadik").rglob("*.pxd") if path.parent != DECLARATIONS
)
if not KERNELS:
    sys.exit(f"no kernels found in {SOURCES.resolve()}; a wheel without them would not run")
if unknown := sorted(set(ONLY) - {path.stem for path in KERNELS + MODULES} - {"none", "kernels"}):
    sys.exit(f"SADIK_BUILD names no such kernel: {', '.join(unknown)}")
CHOSEN = (
    KERNELS if ONLY == ["kernels"] else [path for path in KERNELS + MODULES if not ONLY or path.stem in ONLY]
)

# A debug kernel is newer than its sources, so setuptools would keep it. Its C file marks it as built last.
MARKS = [Path("build/debug", path.with_suffix(".c")) for path in CHOSEN]


def directives_of(path):
    if path in MODULES:
        return MODULE_DIRECTIVES
    return DIRECTIVES if path.stem in PUBLIC_KERNELS else {**DIRECTIVES, **BUILT_IN_FUNCTIONS}


def extension_of(path):
    if path.suffix == ".py":
        # -O2 keeps the code for errors apart, so a turn loads less code. -O3 only takes longer to compile.
        # A fused multiplication would round differently from Python's.
        level = [] if DEBUG else ["-O2", "-ffp-contract=off"]
        name = ".".join(path.with_suffix("").parts)
        return Extension(name, [str(path)], extra_compile_args=COMPILE + MODULE_DIAGNOSTICS + level)
    return Extension(
        f"sadik.kernels.native.{path.stem}",
        [str(path)],
        include_dirs=FOLDERS,
        extra_compile_args=[*COMPILE, "-O2"] if path.stem in FAST_ENOUGH else COMPILE,
    )


def with_included(paths):
    """``paths`` and every header of csrc/ that they include: Cython lists only what it includes itself."""
    found = [Path(path) for path in paths]
    for path in found:  # which grows meanwhile
        if path.suffix == ".h":
            names = re.findall(r'^#include "(.+)"', path.read_text(), re.MULTILINE)
            found += [HEADERS[name] for name in names if HEADERS[name] not in found]
    return [str(path) for path in found]


def declarations_of(path):
    """The .pxd files in sadik/ on which a source depends.

    Cython misses a kernel's own, which it expects in csrc/, and those of ``from package cimport a, b``.
    """
    own = DECLARATIONS / f"{path.stem}.pxd" if path.suffix == ".pyx" else path.with_suffix(".pxd")
    found = [own] if own.exists() else []
    for declared in found:  # which grows meanwhile
        for module, names in re.findall(r"^from (sadik\S*) cimport (.+)", declared.read_text(), re.MULTILINE):
            place = Path(*module.split("."))
            for one in (place, *(place / name for name in re.findall(r"\w+", names))):
                if (one := one.with_suffix(".pxd")).exists() and one not in found:
                    found.append(one)
    return found


def remove_stale_modules(root):
    """Delete the compiled files under ``root`` that no source builds any more.

    Python would still import such a file, and would prefer it to a .py file of the same name.
    """
    names = {extension_of(path).name for path in KERNELS + MODULES}
    for path in sorted(Path(root, "sadik").rglob("*.so")):
        if ".".join([*path.parent.relative_to(root).parts, path.name.partition(".")[0]]) not in names:
            path.unlink()


def wait_with_progress(step, futures):
    """Wait for all jobs of a step, and count them. A terminal shows each job, and a log every tenth."""
    on_terminal = sys.stdout.isatty()
    try:
        for done, future in enumerate(as_completed(futures), 1):
            future.result()
            is_last = done == len(futures)
            if on_terminal or is_last or done % 10 == 1:
                end = "\r" if on_terminal and not is_last else "\n"
                print(f"{step}: {done} of {len(futures)} modules", end=end, flush=True)
    finally:
        # After an error or Ctrl-C the pool would otherwise run all remaining jobs.
        for future in futures:
            future.cancel()


class BuildKernels(build_ext):
    """Translates the changed sources to C, and then compiles them. Both steps use all cores."""

    def finalize_options(self):
        super().finalize_options()
        self.parallel = self.parallel or JOBS
        self.force = self.force or DEBUG or any(mark.exists() for mark in MARKS)

    def run(self):
        remove_stale_modules(self.build_lib)
        if self.inplace:
            remove_stale_modules(".")
        super().run()

    def build_extensions(self):
        self.translate()
        # The largest files go first, so that all cores finish at about the same time.
        by_size = sorted(self.extensions, key=lambda one: os.path.getsize(one.sources[0]), reverse=True)
        with ThreadPoolExecutor(self.parallel) as pool:
            wait_with_progress("compiling", [pool.submit(self.build_extension, one) for one in by_size])
        if not DEBUG:
            for mark in MARKS:
                mark.unlink(missing_ok=True)

    def translate(self):
        """Run Cython. At import it would also delay the metadata and the source distribution."""
        for path in CHOSEN:
            translated = BUILD / path.with_suffix(".c")
            if any(newer(declared, translated) for declared in declarations_of(path)):
                translated.unlink(missing_ok=True)
        futures = {}
        with ProcessPoolExecutor(min(self.parallel, len(CHOSEN))) as pool:
            for path in CHOSEN:
                extension = extension_of(path)
                futures[extension.name] = pool.submit(
                    cythonize,
                    [extension],
                    compiler_directives=directives_of(path),
                    build_dir=str(BUILD),
                    include_path=[*FOLDERS, "."],
                    # Only kernels have other directives in a debug build.
                    force=DEBUG and path in KERNELS,
                    quiet=True,
                )
            wait_with_progress("translating to C", list(futures.values()))
        for extension in self.extensions:
            (translated,) = futures[extension.name].result()
            extension.sources = translated.sources
            extension.depends = with_included(translated.depends)


# Processes that translate kernels import this file again where they are not forked.
if __name__ == "__main__":
    setup(ext_modules=[extension_of(path) for path in CHOSEN], cmdclass={"build_ext": BuildKernels})
