"""Builds the kernels: every ``csrc/<folder>/<name>.pyx`` becomes ``sadik.kernels.native.<name>``.

A Python module of ``sadik/`` that has a ``.pxd`` file beside it is compiled, too, under its own name.
These modules use each other's C attributes, so either all of them are compiled or none.

Environment:
    SADIK_DEBUG=1           every Cython and C check on, no optimisation (``make debug``)
    SADIK_BUILD=ring,merkle only these kernels; ``kernels`` for all kernels, ``none`` for nothing.
                            The name of a module selects all modules.
"""

import filecmp
import gc
import json
import os
import re
import runpy
import shutil
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor, as_completed
from functools import cache, partial
from pathlib import Path

import Cython
from Cython.Build import cythonize
from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

DEBUG = os.environ.get("SADIK_DEBUG") == "1"
ONLY = {name for name in os.environ.get("SADIK_BUILD", "").split(",") if name}
JOBS = os.cpu_count() or 1
SOURCES = Path("csrc")
FOLDERS = sorted(str(path) for path in SOURCES.glob("*/"))
INCLUDES = {path.name: path for path in SOURCES.glob("*/*")}
# A kernel whose classes others cimport has its .pxd in its package, because cimport follows packages.
DECLARATIONS = Path("sadik/kernels/native")
BUILD = Path("build/debug" if DEBUG else "build/cython")
# Cython generates this module. It has the runtime code that each compiled module would otherwise repeat.
RUNTIME, RUNTIME_NAME = Path("sadik/_cython_runtime.c"), "sadik._cython_runtime"
# An import would also run the package's __init__.py.
BuildRecord = runpy.run_path("sadik/sources.py")["BuildRecord"]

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

# -fno-plt saves a jump in each call of the interpreter's library.
OPTIMISE = ["-g0", "-DNDEBUG", "-fno-plt"]
OPTIMISE_GCC = [
    # Cython's error checks never fail. GCC would expect a tenth to fail, and hardly optimise long functions.
    "--param=builtin-expect-probability=100",
    # The initialisation of a module is its longest function, and runs once.
    '-DCYTHON_SMALL_CODE=__attribute__((cold,optimize("O0")))',
]
# Modules mostly call the interpreter's library. They gain from the passes of -O2 that inline helpers and move
# error handling out of the hot code. The other passes only lengthen the build.
MODULE_LEVEL_GCC = ["-O1", "-finline-small-functions", "-freorder-blocks-algorithm=stc"]
# These kernels are as fast at -O2 as at -O3, because they wait for memory, checksums, objects or the system.
KERNELS_AT_O2 = ["frames", "mapping", "merkle", "segment"]
STANDARD = "-std=gnu23"
DIAGNOSTICS = [
    # GCC 14 rejects these, so a build with any other compiler must fail on them too.
    "-Werror=incompatible-pointer-types",
    "-Werror=implicit-function-declaration",
    "-Werror=implicit-int",
    # Cython's overflow checks pass the operands of a pointer subtraction as integers.
    "-Wno-int-conversion" if DEBUG else "-Werror=int-conversion",
    # Cython's helpers for calls and coroutines trigger this warning without a fault.
    "-Wno-maybe-uninitialized",
    # Clang would warn about each option that only GCC has.
    "-Wno-unknown-warning-option",
]
MODULE_FLAGS = [
    # A fused multiplication would round differently from Python's.
    "-ffp-contract=off",
    # Cython's code for `X | None`, coroutines and async generators triggers these warnings without a fault.
    *("-Wno-array-bounds", "-Wno-unused-function"),
]

KERNELS = sorted(SOURCES.glob("*/*.pyx"))
MODULES = [
    *sorted(path.with_suffix(".py") for path in Path("sadik").rglob("*.pxd") if path.parent != DECLARATIONS),
    RUNTIME,
]


def chosen_sources():
    """The kernels and modules that SADIK_BUILD selects."""
    if not KERNELS:
        sys.exit(f"no kernels found in {SOURCES.resolve()}; a wheel without them would not run")
    if not ONLY:
        return KERNELS + MODULES
    modules = ONLY - {"none", "kernels", *(path.stem for path in KERNELS)}
    if unknown := modules - {path.stem for path in MODULES}:
        sys.exit(f"SADIK_BUILD names no such kernel: {', '.join(sorted(unknown))}")
    return [path for path in KERNELS if ONLY & {"kernels", path.stem}] + (MODULES if modules else [])


def name_of(path):
    return f"sadik.kernels.native.{path.stem}" if path in KERNELS else ".".join(path.with_suffix("").parts)


def flags_of(path, is_gcc):
    always = [STANDARD, *DIAGNOSTICS, *([] if path in KERNELS else MODULE_FLAGS)]
    if DEBUG:
        return [*always, "-O0", "-g", "-UNDEBUG"]
    if path in KERNELS:
        level = ["-O2" if path.stem in KERNELS_AT_O2 else "-O3"]
    else:
        level = MODULE_LEVEL_GCC if is_gcc else ["-O2"]
    return always + level + OPTIMISE + (OPTIMISE_GCC if is_gcc else [])


def cython_options_of(path):
    if path in KERNELS:
        return {
            "compiler_directives": DIRECTIVES | ({} if path.stem in PUBLIC_KERNELS else BUILT_IN_FUNCTIONS)
        }
    return {
        "compiler_directives": MODULE_DIRECTIVES,
        "shared_utility_qualified_name": RUNTIME_NAME,
        "shared_utility_features_disabled": ["MemoryView"],
    }


@cache
def includes_of(path):
    """The files of this tree that a file cimports or includes directly."""
    text = path.read_text()
    names = re.findall(r'(?:include|extern from) "(.+?)"', text)
    for package, members in re.findall(r"^(?:from (\S+) )?cimport (\([^)]*|.*)", text, re.MULTILINE):
        modules = [package, *(f"{package}.{member}" for member in re.findall(r"[\w.]+", members))]
        names += [module.lstrip(".").replace(".", "/") + ".pxd" for module in modules]
    return [found for name in names if (found := INCLUDES.get(name, Path(name))).exists()]


def inputs_of(path):
    """All files from which an extension is built.

    Cython's own list lacks a kernel's .pxd, nested headers, and the modules of ``from package cimport a, b``.
    """
    declared = DECLARATIONS / f"{path.stem}.pxd" if path in KERNELS else path.with_suffix(".pxd")
    found = [source for source in (path, declared) if source.exists()]
    for source in found:  # which grows meanwhile
        found += sorted({*includes_of(source)} - {*found})
    return found


def translation_of(path):
    """A call of Cython for a worker process. Under pip, workers cannot import the functions of this file."""
    return partial(
        cythonize,
        [Extension(name_of(path), [str(path)])],
        build_dir=str(BUILD),
        include_path=[*FOLDERS, "."],
        force=True,
        quiet=True,
        **cython_options_of(path),
    )


def remove_extensions(root, kept):
    """Delete the compiled files under ``root``, except those of the sources ``kept``."""
    names = {name_of(path) for path in kept}
    for path in sorted(Path(root, "sadik").rglob("*.so")):
        if ".".join([*path.parent.relative_to(root).parts, path.name.partition(".")[0]]) not in names:
            path.unlink()


def run_with_progress(step, pool, jobs):
    """Run jobs in a pool, and return their results. A terminal counts each job, and a log every tenth."""
    on_terminal = sys.stdout.isatty()
    futures = [pool.submit(job) for job in jobs]
    try:
        for done, future in enumerate(as_completed(futures), 1):
            future.result()
            is_last = done == len(futures)
            if on_terminal or is_last or done % 10 == 1:
                end = "\r" if on_terminal and not is_last else "\n"
                print(f"{step}: {done} of {len(futures)} modules", end=end, flush=True)
    finally:
        # After an error or Ctrl-C the pool would otherwise run all remaining jobs.
        pool.shutdown(cancel_futures=True)
    return [future.result() for future in futures]


class Target(Extension):
    """A kernel or a compiled module."""

    def __init__(self, path):
        super().__init__(name_of(path), [] if path == RUNTIME else [str(path)], include_dirs=FOLDERS)
        self.path = path


class BuildKernels(build_ext):
    """Translates the changed sources to C, and then compiles them. Both steps use all cores.

    A target is rebuilt when the content of its inputs or its options change. File times would miss a restored
    older file, and would rebuild everything that Git has touched.
    """

    def run(self):
        record = BuildRecord(".")
        # The checksums are taken first, so that an edit during the build counts as a change.
        self.inputs = {target.path: record.fingerprints(inputs_of(target.path)) for target in self.extensions}
        if self.inplace:
            remove_extensions(".", kept=KERNELS + MODULES)
        else:
            # A wheel gets every file of this directory, also those of earlier builds.
            remove_extensions(self.build_lib, kept=self.inputs)
        super().run()
        if self.inplace:
            self.update_record(record)

    def update_record(self, record):
        """Tell ``import sadik`` from which sources the files in this checkout were compiled."""
        units = {name_of(path): inputs for path, inputs in self.inputs.items() if path in KERNELS}
        if RUNTIME in self.inputs:
            units[record.MODULES] = record.fingerprints(
                self.get_ext_filename(name_of(path)) for path in MODULES
            )
            for path in MODULES:
                units[record.MODULES] |= self.inputs[path]
        record.update(units)
        if not record.has_modules():
            print("Only the kernels are compiled. Run `make build` before you measure speed.")

    def build_extensions(self):
        is_gcc = self.is_gcc()
        for target in self.extensions:
            target.extra_compile_args = flags_of(target.path, is_gcc)
        stale = [target for target in self.extensions if self.force or not self.is_current(target)]
        if not stale:
            return
        workers = min(self.parallel or JOBS, len(stale))
        # Syntax trees live long, so the default threshold would scan them again and again.
        pool = ProcessPoolExecutor(workers, initializer=gc.set_threshold, initargs=[100_000])
        jobs = [translation_of(target.path) for target in stale]
        results = run_with_progress("translating to C", pool, jobs)
        for target, [translated] in zip(stale, results, strict=True):
            target.sources = translated.sources
        # The largest files go first, so that all cores finish at about the same time.
        stale.sort(key=lambda target: os.path.getsize(target.sources[0]), reverse=True)
        jobs = [partial(self.compile, target) for target in stale]
        run_with_progress("compiling", ThreadPoolExecutor(workers), jobs)

    def is_gcc(self):
        command = [*self.compiler.compiler_so, "-dM", "-E", "-x", "c", os.devnull]
        if not shutil.which(command[0]):
            sys.exit(f"the C compiler {command[0]} is not installed; on Debian: apt install gcc python3-dev")
        macros = subprocess.run(command, capture_output=True, text=True).stdout
        return "__GNUC__" in macros and "__clang__" not in macros

    def compile(self, target):
        Path(self.get_ext_fullpath(target.name)).unlink(missing_ok=True)
        self.build_extension(target)
        self.stamp_file(target).write_text(self.stamp(target))

    def is_current(self, target):
        return self.stamp_file(target).exists() and self.stamp_file(target).read_text() == self.stamp(target)

    def stamp_file(self, target):
        return Path(self.build_temp, f"{target.name}.json")

    def stamp(self, target):
        """The options, inputs and output of a target, as text."""
        options = [Cython.__version__, cython_options_of(target.path), target.extra_compile_args]
        output = BuildRecord(".").fingerprints([self.get_ext_fullpath(target.name)])
        return json.dumps([options, self.inputs[target.path], output])

    def copy_file(self, infile, outfile, *arguments, **options):
        """Copy a changed extension into the checkout. A running node keeps the file that it has mapped."""
        if not (os.path.exists(outfile) and filecmp.cmp(infile, outfile)):
            Path(outfile).unlink(missing_ok=True)
            shutil.copy2(infile, outfile)


# Processes that translate kernels import this file again where they are not forked.
if __name__ == "__main__":
    setup(ext_modules=[Target(path) for path in chosen_sources()], cmdclass={"build_ext": BuildKernels})
