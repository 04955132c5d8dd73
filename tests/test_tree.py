"""Architecture rules of the source tree: layers, forbidden imports, kernel twins, file sizes, wire codes.

The sources are parsed, not run, so a rule also covers untested code. A finding names file, line and rule.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import re
import subprocess
import sys
from collections.abc import Iterator
from fnmatch import fnmatch
from functools import cache
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import get_origin

import pytest

from sadik import errors, kernels
from sadik.config import SETTINGS

ROOT = Path(__file__).resolve().parent.parent
PACKAGE = ROOT / "sadik"
SOURCES = sorted(PACKAGE.rglob("*.py")) + sorted(PACKAGE.rglob("*.pyi"))
CSRC = ROOT / "csrc"
PYTHON_BESIDE = (ROOT / "tests", ROOT / "benchmarks", ROOT / "docs")
KERNELS = sorted(path.stem for path in CSRC.rglob("*.pyx"))

# A component may import those before it. `comms` and `storage` are independent, as are `node` and `client`.
LAYERS = (
    *("sources", "errors", "ids", "parts", "plurals", "shell", "arguments", "decoding", "settings", "config"),
    *("kernels", "env", "metrics"),
    *("causality", "hashing", "rdb"),
    *("comms", "storage"),
    "members",
    *("node", "client"),
    "features",
    "backup",
    "commands",
    "api",
    "sim",
    "study",
    "cli",
    *("testing", "pytest_plugin"),
)
INDEPENDENT = ({"comms", "storage"}, {"node", "client"})
# `sim` is beside the server, not part of it; the public package shows the libraries only.
CLIENT_IMPORTS = ("causality", "hashing", "comms.messages", "members.layout")
PUBLIC = ("causality", "hashing", "storage", "client", "errors", "ids")

EVENT_LOOP = ("asyncio", "aiohttp", "uvloop")
# The folders and single files that may import the event loop. Each is listed, because its name need not show
# it.
EVENT_LOOP_FILES = (
    *("api/*", "commands/*", "client/*", "cli/*", "sim/*", "testing/control.py"),
    "env/awaiting.py",
    "env/names.py",
    "env/ports.py",
    "env/slow_links.py",
    "env/tls.py",
    "comms/connection.py",
    "comms/endpoint.py",
    "comms/peers.py",
    "comms/standing.py",
    "comms/streams.py",
    "comms/tcp.py",
    "comms/transports.py",
    "members/commits.py",
    "members/membership.py",
    "node/background.py",
    "node/takeover/graceful_shutdown.py",
    "features/backups/checkpoints.py",
    "features/backups/engine_copy.py",
    "features/backups/restoring.py",
    "features/caches/volatile_eviction.py",
    "features/caches/evictor.py",
    "features/caches/protocol.py",
    "features/events/removals.py",
    "features/events/expiry_checks.py",
    "features/operations/bucket_changes.py",
    "features/conversions/driver.py",
    "features/conversions/sender.py",
    "features/conversions/service.py",
    "node/barrier.py",
    "node/takeover/service.py",
    "node/coordinator/policy_selector.py",
    "node/coordinator/reads/prefetch.py",
    "node/coordinator/resume_guard.py",
    "node/keyspace/failback.py",
    "node/keyspace/pauses.py",
    "node/keyspace/fallback_site_repair.py",
    "features/keyspace/flushing.py",
    "features/transactions/calls.py",
    "features/consistent/replication.py",
    "features/consistent/leader_requests.py",
    "node/keyspace/listing.py",
    "node/keyspace/local_scan.py",
    "features/collections/preloading.py",
    "features/collections/quorum_reads.py",
    "features/collections/wakeups.py",
    "features/consistent/bucket.py",
    "features/consistent/election.py",
    "features/consistent/cleanup.py",
    "features/consistent/restoring.py",
    "features/consistent/service.py",
    "node/purging/leader.py",
    "node/purging/participant.py",
    "node/rebalancing/copy_source.py",
    "node/rebalancing/copying.py",
    "node/rebalancing/service.py",
    "node/coordinator/embedded/request_batcher.py",
    "node/embedded.py",
    "node/embedded_node.py",
    "members/node_changes.py",
    "features/keyspace/strong_listing.py",
    "node/joining.py",
    "node/node.py",
    "node/throttle.py",
    "node/repair/anti_entropy/rounds.py",
    "node/repair/pushes.py",
    "node/repair/hints/handoff.py",
    "storage/service.py",
    "testing/suites/transport.py",
)
OUTSIDE = (
    "time",
    "random",
    "secrets",
    "threading",
    "multiprocessing",
    "concurrent",
    "uuid",
    "socket",
    "_thread",
)
OUTSIDE_CALLS = (
    "os.urandom",
    "os.getrandom",
    "datetime.now",
    "datetime.utcnow",
    "date.today",
    "np.random",
    "numpy.random",
)
VAGUE_NAMES = ("utils", "util", "helpers", "helper", "common", "manager", "misc", "tools")
LINES_MAX = 600


def name_of(path: Path) -> str:
    """``node/data/store.py``: the file as findings show it."""
    return path.relative_to(PACKAGE).as_posix()


def component_of(module: str) -> str:
    """``sadik.node.data.store`` is in ``node``; ``sadik`` itself is the empty component."""
    parts = module.split(".")
    return parts[1] if len(parts) > 1 else ""


def module_of(path: Path) -> str:
    parts = ["sadik", *path.relative_to(PACKAGE).with_suffix("").parts]
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


@cache
def tree_of(path: Path) -> ast.Module:
    """Parse a source. Of a ``.pxd`` file only the cimports are kept, as imports."""
    text = path.read_text()
    if path.suffix == ".pxd":
        text = re.sub(r"(?m)^(?!from ).*", "", text).replace(" cimport ", " import ")
    return ast.parse(text, str(path))


def imports_of(path: Path) -> Iterator[tuple[int, str]]:
    """(line, module) of all that a file imports: inside functions, for type checking, by name."""
    package = module_of(path) if path.name.startswith("__init__.") else module_of(path).rpartition(".")[0]
    for item in ast.walk(tree_of(path)):
        match item:
            case ast.Import():
                yield from ((item.lineno, alias.name) for alias in item.names)
            case ast.ImportFrom(level=0, module=str(module)):
                yield from ((item.lineno, module_or_member(module, alias.name)) for alias in item.names)
            case ast.ImportFrom():
                base = ".".join(package.split(".")[: len(package.split(".")) - item.level + 1])
                module = f"{base}.{item.module}" if item.module else base
                yield from ((item.lineno, module_or_member(module, alias.name)) for alias in item.names)
            case ast.Call(
                func=ast.Attribute(attr="import_module") | ast.Name(id="import_module" | "__import__"),
                args=[ast.Constant(value=str(module)), *_],
            ):
                yield item.lineno, module


def module_or_member(module: str, member: str) -> str:
    """``from sadik.api import process`` imports a module, ``from sadik.ids import NodeId`` a member."""
    if module.split(".")[0] != "sadik":
        return module
    path = PACKAGE.joinpath(*module.split(".")[1:])
    found = any((path / name).exists() for name in (f"{member}.py", f"{member}.pyi", f"{member}/__init__.py"))
    return f"{module}.{member}" if found else module


def dotted(node: ast.expr) -> str:
    """``a.b.c`` for an attribute chain, or nothing."""
    if isinstance(node, ast.Attribute):
        return f"{dotted(node.value)}.{node.attr}"
    return node.id if isinstance(node, ast.Name) else ""


def report(findings: list[str]) -> None:
    assert not findings, "\n" + "\n".join(findings)


def allowed(source: str, target: str) -> bool:
    """May a module of Sadik import another one?"""
    here, there = component_of(source), component_of(target)
    if here == there or there == "":
        return True
    if here == "":
        return there in (*PUBLIC, "sources")
    if {here, there} in INDEPENDENT:
        return False
    if here == "client" and LAYERS.index(there) >= LAYERS.index("causality"):
        return any(f"{target}.".startswith(f"sadik.{name}.") for name in CLIENT_IMPORTS)
    return LAYERS.index(there) < LAYERS.index(here)


def test_every_component_has_its_layer():
    """A new folder must be assigned a layer before anything imports it."""
    found = {component_of(module_of(path)) for path in SOURCES} - {""}
    assert found <= set(LAYERS), f"no layer is given for {sorted(found - set(LAYERS))}"


def test_imports_follow_the_layers():
    """A single import in the wrong direction would break the layering."""
    findings = []
    for path in [*SOURCES, *PACKAGE.rglob("*.pxd")]:
        for line, target in imports_of(path):
            if target.split(".")[0] == "sadik" and not allowed(module_of(path), target):
                findings.append(
                    f"sadik/{name_of(path)}:{line}: {module_of(path)} must not import {target}: "
                    f"`{component_of(target)}` is not below `{component_of(module_of(path))}`"
                )
    report(findings)


@pytest.mark.parametrize(
    ("source", "target", "verdict"),
    [
        ("sadik.node.data.store", "sadik.storage.engine", True),
        ("sadik.storage.engine", "sadik.node.data.store", False),
        ("sadik.storage.engine", "sadik.comms.frames", False),
        ("sadik.comms.frames", "sadik.storage.engine", False),
        ("sadik.env.clock", "sadik.kernels.mapping", True),
        ("sadik.kernels", "sadik.env.clock", False),
        ("sadik.client.client", "sadik.members.layout", True),
        ("sadik.client.client", "sadik.members.gossip", False),
        ("sadik.client.client", "sadik.config", True),
        ("sadik.client.client", "sadik.storage.engine", False),
        ("sadik.node.node", "sadik.client", False),
        ("sadik.node.node", "sadik.features.caches", False),
        ("sadik.api.process", "sadik.sim.runtime.loop", False),
        ("sadik", "sadik.hashing", True),
        ("sadik", "sadik.api.process", False),
        ("sadik.errors", "sadik.ids", False),
        ("sadik.cli.node", "sadik", True),
    ],
)
def test_layer_rule_itself(source, target, verdict):
    """Test the rule, because one that accepted everything would never fail."""
    assert allowed(source, target) is verdict


def test_import_walk_sees_every_spelling(tmp_path, monkeypatch):
    """Imports in functions, relative ones, those for type checking, and those by name."""
    monkeypatch.setitem(globals(), "PACKAGE", tmp_path)
    (tmp_path / "node").mkdir()
    for name in ("vnode.py", "batch.py"):
        (tmp_path / "node" / name).write_text("")
    path = tmp_path / "node" / "probe.py"
    path.write_text(
        "import os.path\nfrom sadik.node import vnode\nfrom . import batch\nfrom .vnode import X\n"
        "from sadik.ids import NodeId\nif TYPE_CHECKING:\n    import sadik.api\n"
        "def f():\n    import asyncio\n    importlib.import_module('sadik.cli.node')\n"
    )
    assert [module for _, module in sorted(imports_of(path))] == [
        *("os.path", "sadik.node.vnode", "sadik.node.batch", "sadik.node.vnode", "sadik.ids"),
        *("sadik.api", "asyncio", "sadik.cli.node"),
    ]


ALLOWED_CYCLES = (
    {"sadik.node.coordinator.batches", "sadik.node.coordinator.updates"},
    {"sadik.node.coordinator.quorum_tracker", "sadik.node.coordinator.unanswered"},
    {
        f"sadik.commands.{name}"
        for name in ("core.call", "core.command", "core.job", "core.services", "handlers.lua.script_store")
    },
)
"""Modules that name each other's types. Each set is small enough to be read as one."""


def import_cycles(imports: dict[str, set[str]]) -> list[set[str]]:
    """The sets of modules that import each other, directly or through others."""
    reached: dict[str, set[str]] = {}
    for start in imports:
        seen: set[str] = set()
        pending = [start]
        while pending:
            unseen = imports[pending.pop()] - seen
            seen |= unseen
            pending += unseen
        reached[start] = seen
    cycles = [{other for other in reached[module] if module in reached[other]} for module in imports]
    return [cycle for number, cycle in enumerate(cycles) if cycle and cycle not in cycles[:number]]


def test_import_cycles_stay_small():
    """Imports for type checking count: a reader has to follow them, too."""
    paths = {module_of(path): path for path in SOURCES if path.suffix == ".py"}
    imports = {
        name: {target for _, target in imports_of(path)} & paths.keys() - {name}
        for name, path in paths.items()
    }
    report(
        [
            f"these import each other: {sorted(cycle)}"
            for cycle in import_cycles(imports)
            if cycle not in ALLOWED_CYCLES
        ]
    )


def test_folders_of_the_core_and_of_the_features_form_no_cycle():
    """Each folder can be read after those that it imports. A top-level module counts as a folder."""
    imports: dict[str, set[str]] = {}
    for path in [*SOURCES, *PACKAGE.rglob("*.pxd")]:
        if component_of(module_of(path)) in ("node", "features"):
            folder = ".".join(module_of(path).split(".")[:3])
            targets = {".".join(target.split(".")[:3]) for _, target in imports_of(path)}
            imports.setdefault(folder, set()).update(targets - {folder})
    assert import_cycles({folder: targets & imports.keys() for folder, targets in imports.items()}) == []


def test_cycle_rule_itself():
    assert import_cycles({"a": {"b"}, "b": {"c"}, "c": {"b"}, "d": {"a"}}) == [{"b", "c"}]


def test_entries_of_the_event_loop_allowlist_exist():
    """A stale entry would exempt the next file with that name."""
    names = [name_of(path) for path in SOURCES]
    assert [
        pattern for pattern in EVENT_LOOP_FILES if not any(fnmatch(name, pattern) for name in names)
    ] == []


def test_only_allowlisted_files_import_the_event_loop():
    """All other code is synchronous and runs to completion, so its invariants hold at every await."""
    report(
        [
            f"sadik/{name_of(path)}:{line}: {module} is for the files in EVENT_LOOP_FILES only"
            for path in SOURCES
            for line, module in imports_of(path)
            if module.split(".")[0] in EVENT_LOOP
            and not any(fnmatch(name_of(path), pattern) for pattern in EVENT_LOOP_FILES)
        ]
    )


def may_touch_outside(path: Path, module: str) -> bool:
    """Only ``env`` may use clocks, randomness, threads and sockets. Each exception has its reason below."""
    component = component_of(module_of(path))
    return (
        component == "env"
        # The synchronous client runs its event loop in a thread; the client is not simulated.
        or (component == "client" and module in ("threading", "time", "concurrent", "socket"))
        # The simulator is built on seeded generators; test_simulator_draws_from_seeds checks the seeding.
        or (component == "sim" and module == "random")
        # Campaigns run outside the simulations, in several processes, and measure wall-clock time.
        or (
            name_of(path) in ("sim/profiles/run.py", "sim/profiles/sweep.py")
            and module in ("time", "concurrent")
        )
        or (name_of(path) == "sim/campaign/campaign.py" and module == "time")
        # Studies also use several processes.
        or (name_of(path) == "study/interface.py" and module == "concurrent")
        # The simulator imports these in order to replace them, or to keep them out of simulations.
        or (name_of(path) == "sim/runtime/loop.py" and module in ("socket", "threading"))
        or (name_of(path) == "sim/programs/interpreter.py" and module in ("time", "threading"))
        or (name_of(path) == "sim/programs/abandoning.py" and module == "threading")
        or (name_of(path) in ("sim/programs/loop.py", "sim/programs/network.py") and module == "socket")
        # An engine's sync must work on a real thread.
        or (name_of(path) == "testing/suites/engine.py" and module == "concurrent")
        # Listeners and the errors of their addresses.
        or (component in ("api", "cli", "testing") and module == "socket")
    )


def test_python_subprocesses_are_started_with_the_shared_command():
    """``PYTHON`` keeps the working directory off ``sys.path`` in child processes."""
    words = (ast.List, ast.Tuple)
    found = [
        f"sadik/{name_of(path)}:{item.lineno}: begin the command with PYTHON of env/imports.py"
        for path in SOURCES
        if name_of(path) != "env/imports.py"
        for item in ast.walk(tree_of(path))
        if isinstance(item, words) and "sys.executable" in map(ast.unparse, item.elts)
    ]
    assert found == []


def test_time_and_randomness_come_from_env():
    """A seed replays a cluster only if no other code reads a clock, draws a random number or starts a
    thread."""
    findings = []
    for path in SOURCES:
        for line, module in imports_of(path):
            root = module.split(".")[0]
            if root in OUTSIDE and not may_touch_outside(path, root):
                findings.append(
                    f"sadik/{name_of(path)}:{line}: {module} belongs to env/ (take it as an argument)"
                )
        if component_of(module_of(path)) == "env":
            continue
        for item in ast.walk(tree_of(path)):
            # Studies get their random generator from one function, which requires a seed.
            is_seeded = name_of(path) == "study/interface.py"
            if isinstance(item, ast.Attribute) and dotted(item).endswith(OUTSIDE_CALLS) and not is_seeded:
                findings.append(f"sadik/{name_of(path)}:{item.lineno}: {dotted(item)} belongs to env/")
            # The outer layers may open /proc and files that the operator names; data goes through Files.
            # `sources` reads the code itself, before `env` can be imported.
            opens = isinstance(item, ast.Call) and dotted(item.func) == "open"
            if opens and component_of(module_of(path)) not in ("api", "cli", "testing", "sources"):
                findings.append(f"sadik/{name_of(path)}:{item.lineno}: open() belongs to env/ (Files)")
    report(findings)


def test_simulator_draws_from_seeds():
    """``random.Random(seed)`` only: the module's other functions share one generator without a seed."""
    findings = []
    for path in (path for path in SOURCES if component_of(module_of(path)) == "sim"):
        for item in ast.walk(tree_of(path)):
            match item:
                case ast.Attribute(value=ast.Name(id="random"), attr="seed" | "getstate" | "setstate"):
                    # A user's program may call the module's functions, so the simulator seeds them.
                    pass
                case ast.Attribute(value=ast.Name(id="random"), attr=name) if name != "Random":
                    findings.append(f"sadik/{name_of(path)}:{item.lineno}: random.{name} has no seed")
                case ast.Call(func=ast.Attribute(value=ast.Name(id="random"), attr="Random"), args=[]):
                    findings.append(f"sadik/{name_of(path)}:{item.lineno}: random.Random() has no seed")
                case ast.ImportFrom(module="random", names=names) if any(n.name != "Random" for n in names):
                    findings.append(f"sadik/{name_of(path)}:{item.lineno}: import random.Random only")
    report(findings)


def test_builtin_hash_is_used_only_in_dunder_hash():
    """hash() of bytes and text is salted per process, so it differs between nodes and across restarts."""
    findings = []
    for path in SOURCES:
        tree = tree_of(path)
        inside = {
            id(item)
            for function in ast.walk(tree)
            if isinstance(function, ast.FunctionDef) and function.name == "__hash__"
            for item in ast.walk(function)
        }
        findings += [
            f"sadik/{name_of(path)}:{item.lineno}: built-in hash() outside __hash__"
            for item in ast.walk(tree)
            if isinstance(item, ast.Call) and dotted(item.func) == "hash" and id(item) not in inside
        ]
    report(findings)


def test_no_error_is_swallowed():
    """A bare except hides bugs and cancellation; a broad one that does nothing hides everything else."""
    findings = []
    for path in SOURCES:
        for item in ast.walk(tree_of(path)):
            if not isinstance(item, ast.ExceptHandler):
                continue
            caught = dotted(item.type) if item.type is not None else ""
            idle = all(isinstance(step, ast.Pass | ast.Continue | ast.Break) for step in item.body)
            if item.type is None:
                findings.append(f"sadik/{name_of(path)}:{item.lineno}: except without a class")
            elif caught in ("Exception", "BaseException") and idle:
                findings.append(f"sadik/{name_of(path)}:{item.lineno}: except {caught} that does nothing")
    report(findings)


def test_msgspec_errors_are_caught_as_decode_errors():
    """``msgspec`` raises several error types for untrusted bytes, and catching only one would miss others."""
    report(
        [
            f"sadik/{name_of(path)}:{item.lineno}: catch DECODE_ERRORS (sadik/decoding.py)"
            for path in SOURCES
            if component_of(module_of(path)) not in ("decoding", "sim")
            for handler in ast.walk(tree_of(path))
            if isinstance(handler, ast.ExceptHandler) and handler.type is not None
            for item in ast.walk(handler.type)
            if isinstance(item, ast.Attribute)
            and dotted(item) in ("msgspec.MsgspecError", "msgspec.DecodeError")
        ]
    )


def test_repository_root_has_no_stray_files():
    """The root has only a few known entries, and no screenshot or log that was committed by accident."""
    listed = subprocess.run(["git", "ls-files"], cwd=ROOT, capture_output=True, text=True, check=False)
    if listed.returncode != 0:
        pytest.skip("not a git checkout")
    names = {line.split("/")[0] for line in listed.stdout.splitlines()}
    documents = {"README.md", "ARCHITECTURE.md", "CHANGELOG.md", "SECURITY.md", "LICENSE", "CITATION.cff"}
    build = {"Makefile", "MANIFEST.in", "pyproject.toml", "setup.py", ".gitignore", ".dockerignore", ".ci"}
    build |= {".python-version"}
    assert names <= {"sadik", "csrc", "benchmarks", "tests", "docs"} | documents | build


def test_short_suite_covers_every_package():
    suite = re.search(r"^SHORT_SUITE :=(.*?)\n\n", (ROOT / "Makefile").read_text(), re.MULTILINE | re.DOTALL)
    packages = {path.parent.name for path in PACKAGE.glob("*/__init__.py")}
    assert packages <= set(re.findall(r"tests/(\w+)", suite[1]))


def test_no_file_has_a_vague_name():
    """Catch-all modules such as ``utils`` erode the design."""
    everything = [*SOURCES, *CSRC.glob("*/*"), *(ROOT / "tests").rglob("*.py")]
    report(
        [
            f"{path.relative_to(ROOT)}: not a noun of the field"
            for path in everything
            if path.stem in VAGUE_NAMES
        ]
    )


def test_long_files_explain_their_length():
    """A file over 600 lines must say why at its top."""
    report(
        [
            f"{path.relative_to(ROOT)}: {count} lines; split it, or say at its top why over {LINES_MAX} lines"
            for path in [*SOURCES, *CSRC.rglob("*.p[yx][xd]"), *CSRC.rglob("*.h")]
            if (count := len(lines := path.read_text().splitlines())) > LINES_MAX
            and f"{LINES_MAX} lines" not in "\n".join(lines[:40])
        ]
    )


DOCUMENTED = (ast.Module, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)
SECTIONS = ("Args:", "Attributes:", "Returns:", "Yields:", "Raises:")
"""Headings of a docstring's parts."""


def docstring_violation(text: str) -> str:
    """The rule that a docstring breaks, or nothing."""
    lines = inspect.cleandoc(text).splitlines()
    if lines and lines[0] in SECTIONS:
        return f"begin with a sentence, not with {lines[0]}"
    for heading, below in pairwise(lines):
        if heading in SECTIONS and not below.startswith("    "):
            return f"indent the lines below {heading}"
    return ""


def test_docstrings_begin_with_a_sentence():
    """The first line says what a class or function does. Sections follow, with their lines indented."""
    findings = []
    for path in sorted(path for top in (PACKAGE, *PYTHON_BESIDE) for path in top.rglob("*.py")):
        name = path.relative_to(ROOT).as_posix()
        for item in ast.walk(tree_of(path)):
            if not isinstance(item, DOCUMENTED):
                continue
            if fault := docstring_violation(ast.get_docstring(item) or ""):
                findings.append(f"{name}:{item.body[0].lineno}: {fault}")
    report(findings)


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("Adds.\n\n    Args:\n        one: A number.\n    ", ""),
        ("Args:\n    one: A number.\n    ", "begin with a sentence, not with Args:"),
        ("Adds.\n\n    Args:\n    one: A number.\n    ", "indent the lines below Args:"),
        ("", ""),
    ],
)
def test_docstring_rule_itself(text, fault):
    assert docstring_violation(text) == fault


def test_sources_have_no_todo_comments():
    """Unfinished work belongs in an issue, not in a comment."""
    marks = re.compile(r"\b(TODO|FIXME|XXX|HACK)\b")
    report(
        [
            f"{path.relative_to(ROOT)}:{number}: {line.strip()}"
            for path in [*SOURCES, *CSRC.glob("*/*")]
            for number, line in enumerate(path.read_text().splitlines(), 1)
            if marks.search(line)
        ]
    )


def test_tests_sleep_only_in_polling_loops():
    """A fixed sleep is a race condition. Only a loop may sleep, between two checks of its condition.

    In ``tests/sim``, ``tests/slow_links`` and ``tests/network.py`` time is simulated, and sleeping advances
    it. The nemesis of real processes sleeps for as long as its faults last.
    """
    findings = []
    for path in sorted((ROOT / "tests").rglob("*.py")):
        if (
            path.is_relative_to(ROOT / "tests" / "sim")
            or path.is_relative_to(ROOT / "tests" / "slow_links")
            or path.name == "nemesis.py"
            or path == ROOT / "tests/network.py"
        ):
            continue
        tree = tree_of(path)
        loops = (item for item in ast.walk(tree) if isinstance(item, ast.For | ast.While))
        polling = {id(item) for loop in loops for item in ast.walk(loop)}
        findings += [
            f"{path.relative_to(ROOT)}:{item.lineno}: {dotted(item.func)} outside a loop"
            for item in ast.walk(tree)
            if isinstance(item, ast.Call)
            and dotted(item.func) in ("time.sleep", "asyncio.sleep")
            and id(item) not in polling
            and not (item.args and isinstance(item.args[0], ast.Constant) and item.args[0].value == 0)
        ]
    report(findings)


CHOICES = (
    ast.If,
    ast.IfExp,
    ast.BoolOp,
    ast.Match,
    ast.For,
    ast.AsyncFor,
    ast.While,
    ast.comprehension,
    ast.Try,
)


def decides(path: Path) -> bool:
    """Whether a function of this file branches or loops: all else is declarations."""
    functions = (
        item for item in ast.walk(tree_of(path)) if isinstance(item, ast.FunctionDef | ast.AsyncFunctionDef)
    )
    return any(isinstance(item, CHOICES) for function in functions for item in ast.walk(function))


def test_compiled_modules_say_so():
    """After changing such a file one must rebuild it, so the docstring says that it is compiled."""
    report(
        [
            f"sadik/{name_of(source)}: say in its docstring: This module is compiled (``{path.name}``)"
            for path in PACKAGE.rglob("*.pxd")
            if (source := path.with_suffix(".py")).exists()
            and f"is compiled (``{path.name}``)" not in (ast.get_docstring(tree_of(source)) or "")
        ]
    )


def test_kernel_list_matches_the_kernel_sources():
    assert sorted(kernels.NAMES) == KERNELS
    assert set(kernels.NAMES) <= set(kernels.__all__)


@pytest.mark.parametrize("name", sorted({*KERNELS, *kernels.NAMES}))
def test_kernel_has_reference_and_test(name):
    """A kernel is three files. Without its reference it has no contract."""
    needed = {
        "kernel": next(CSRC.rglob(f"{name}.pyx")),
        "reference twin": PACKAGE / f"kernels/reference/{name}.py",
        "test": ROOT / f"tests/kernels/test_{name}.py",
    }
    assert [f"{what}: {path.relative_to(ROOT)}" for what, path in needed.items() if not path.exists()] == []
    text = needed["test"].read_text()
    assert "sadik.kernels.native" in text, "the test does not import the native twin"
    assert "sadik.kernels.reference" in text, "the test does not import the reference twin"


def defined_names(body: list[ast.stmt]) -> Iterator[str]:
    """The names that the body of a module or class defines. Imports do not count."""
    for item in body:
        if isinstance(item, ast.FunctionDef | ast.ClassDef):
            yield item.name
        elif isinstance(item, ast.Assign | ast.AnnAssign):
            for target in item.targets if isinstance(item, ast.Assign) else [item.target]:
                yield from (
                    part.id for part in getattr(target, "elts", [target]) if isinstance(part, ast.Name)
                )


@cache
def interface_of(kernel: str) -> list[str]:
    """The reference's ``__all__``, or else the public names that it defines."""
    reference = importlib.import_module(f"sadik.kernels.reference.{kernel}")
    names = defined_names(tree_of(PACKAGE / f"kernels/reference/{kernel}.py").body)
    return getattr(reference, "__all__", [name for name in names if not name.startswith("_")])


def members_of(definition: ast.ClassDef) -> list[str]:
    """The public and special members of a class, including the attributes that its methods set."""
    names = set(defined_names(definition.body))
    for item in ast.walk(definition):
        if (
            isinstance(item, ast.Attribute)
            and isinstance(item.ctx, ast.Store)
            and dotted(item.value) == "self"
        ):
            names.add(item.attr)
    return sorted(name for name in names if not name.startswith("_") or name.endswith("__"))


def differences(reference: object, native: object, names: list[str]) -> Iterator[str]:
    """Compare the named members of two modules or classes: presence, parameter names, integer values."""
    for name in names:
        expected, found = getattr(reference, name, None), getattr(native, name, None)
        if get_origin(expected):
            continue  # Only annotations use a type alias.
        if not hasattr(native, name):
            yield f"{name} is missing"
        elif isinstance(expected, int) and found != expected:
            yield f"{name} is {found}, not {expected}"
        elif inspect.isfunction(expected) and not name.startswith("__"):
            wanted, taken = (list(inspect.signature(function).parameters) for function in (expected, found))
            if taken != wanted:
                yield f"{name} takes {taken}, not {wanted}"


@pytest.mark.parametrize("name", sorted(kernels.NAMES))
def test_native_kernel_has_the_interface_of_its_reference(name):
    """mypy checks callers against the reference, so the native kernel must have all that it offers."""
    reference, native = (
        importlib.import_module(f"sadik.kernels.{twin}.{name}") for twin in ("reference", "native")
    )
    assert interface_of(name)
    findings = list(differences(reference, native, interface_of(name)))
    for item in tree_of(PACKAGE / f"kernels/reference/{name}.py").body:
        if isinstance(item, ast.ClassDef) and item.name in interface_of(name) and hasattr(native, item.name):
            classes = getattr(reference, item.name), getattr(native, item.name)
            findings += [f"{item.name}.{text}" for text in differences(*classes, members_of(item))]
    report([f"native {name}: {text}" for text in findings])


def test_interface_rule_itself():
    reference = SimpleNamespace(SAME=1, OTHER=2, lost=lambda: 0, renamed=lambda key: 0, Alias=list[int])
    native = SimpleNamespace(SAME=1, OTHER=3, renamed=lambda name: 0)
    assert list(differences(reference, native, list(vars(reference)))) == [
        "OTHER is 3, not 2",
        "lost is missing",
        "renamed takes ['name'], not ['key']",
    ]
    (definition,) = ast.parse("class A:\n a: int\n def __len__(self): self.b, self._c = d.e = self.f").body
    assert members_of(definition) == ["__len__", "a", "b"]


def uses_beyond_interfaces(tree: ast.Module) -> Iterator[tuple[int, str]]:
    """(line, name) of each use of a kernel's name that is not in its interface."""
    imported = {
        alias.asname or alias.name: f"{item.module}.{alias.name}"
        for item in ast.walk(tree)
        if isinstance(item, ast.ImportFrom)
        for alias in item.names
    }
    for item in ast.walk(tree):
        if isinstance(item, ast.Attribute):
            first, dot, rest = dotted(item.value).partition(".")
            package, _, kernel = (imported.get(first, first) + dot + rest).rpartition(".")
            if package == "sadik.kernels" and kernel in KERNELS and item.attr in helpers_of(kernel):
                yield item.lineno, f"{kernel}.{item.attr}"


@cache
def helpers_of(kernel: str) -> set[str]:
    names = defined_names(tree_of(PACKAGE / f"kernels/reference/{kernel}.py").body)
    return set(names) - set(interface_of(kernel))


def test_source_uses_only_the_interfaces_of_kernels():
    """mypy accepts a reference's helpers despite ``__all__``, but the native kernel lacks them."""
    report(
        [
            f"{path.relative_to(ROOT)}:{line}: only the reference kernel has {name}"
            for path in SOURCES
            if "kernels" in path.read_text()
            for line, name in uses_beyond_interfaces(tree_of(path))
        ]
    )


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ("from sadik.kernels import versions; versions.mix(1)", True),
        ("from sadik.kernels import batch as columns; columns._MARKS", True),
        ("from sadik import kernels; kernels.versions.mix(1)", True),
        ("import sadik.kernels; sadik.kernels.versions.mix(1)", True),
        ("from sadik.kernels import versions; versions.merge(a, b)", False),
        ("from sadik.causality import versions; versions.mix(1)", False),
    ],
)
def test_rule_on_helpers_of_kernels_itself(source, is_found):
    assert any(uses_beyond_interfaces(ast.parse(source))) is is_found


def test_kernels_import_no_io_and_little_of_sadik():
    """A kernel takes buffers and numbers: no file, clock, socket or logger. Of Sadik it imports the errors,
    the shared types and the checks of arguments, and cimports the classes of other kernels.
    """
    pattern = re.compile(r"^\s*(?:from\s+([\w.]+)\s+(c?import)|(c?import)\s+([\w.]+))", re.MULTILINE)
    forbidden = {
        "os",
        "io",
        "time",
        "random",
        "socket",
        "logging",
        "threading",
        "asyncio",
        "numpy",
        "secrets",
    }
    findings = []
    for path in [*CSRC.rglob("*.pyx"), *CSRC.rglob("*.pxd"), *(PACKAGE / "kernels/native").glob("*.pxd")]:
        for found in pattern.finditer(path.read_text()):
            module, verb = found[1] or found[4], found[2] or found[3]
            root = module.split(".")[0]
            is_class = verb == "cimport" and module.startswith("sadik.kernels.native.")
            known = is_class or module in ("sadik.errors", "sadik.arguments", "sadik.kernels.buffers")
            if root in forbidden or (root == "sadik" and not known):
                findings.append(f"{path.relative_to(ROOT)}: a kernel must not import {module}")
    report(findings)


LIBRARIES = {
    "sadik.hashing": "Ring, MerkleTree",
    "sadik.causality": "VectorClock",
    "sadik.storage": "LogEngine",
}


@pytest.mark.parametrize("module", LIBRARIES)
def test_library_needs_no_server(module):
    """Using a ring in a notebook loads no server code. The names are imported too, because they load
    lazily."""
    code = f"from {module} import {LIBRARIES[module]}\nimport sys\nprint('\\n'.join(sys.modules))"
    result = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, timeout=60, check=False
    )
    assert result.returncode == 0, result.stderr
    loaded = set(result.stdout.split())
    servers = {f"sadik.{name}" for name in ("comms", "members", "node", "client", "api", "sim", "cli")}
    assert not loaded & (servers | {*EVENT_LOOP, "prometheus_client", "click", "rich"})


def error_classes() -> list[type[errors.SadikError]]:
    return [
        item
        for item in vars(errors).values()
        if isinstance(item, type) and issubclass(item, errors.SadikError)
    ]


def test_wire_codes_are_uppercase_words_that_redis_has_not_reserved():
    """Codes never change. Those that make Redis clients retry, redirect or load scripts are reserved."""
    taken = {
        "MOVED",
        "ASK",
        "TRYAGAIN",
        "CLUSTERDOWN",
        "READONLY",
        "MASTERDOWN",
        "NOREPLICAS",
        "NOSCRIPT",
        "EXECABORT",
    }
    for item in error_classes():
        assert re.fullmatch(r"[A-Z]{2,16}", item.code), item
        assert item.code not in taken, item


def test_error_classes_that_share_a_code_are_related():
    """A code has one meaning, so only narrower cases may share it. The generic ERR is exempt."""
    for error_class in error_classes():
        for other in error_classes():
            if error_class.code == other.code != "ERR":
                assert (
                    issubclass(error_class, other)
                    or issubclass(other, error_class)
                    or share_code_by_inheritance(error_class, other)
                ), (error_class, other)


def share_code_by_inheritance(error_class: type[errors.SadikError], other: type[errors.SadikError]) -> bool:
    """Both take the code from the same parent."""
    return any(
        base.__dict__.get("code") == error_class.code
        for base in set(error_class.__mro__) & set(other.__mro__)
    )


def test_every_option_is_read_by_the_code():
    """An option that nothing reads would silently have no effect."""
    # `insecure` is used only by the validation of the configuration.
    readers = [path for path in SOURCES if name_of(path) not in ("config.py", "settings.py")]
    read = {
        item.attr for path in readers for item in ast.walk(tree_of(path)) if isinstance(item, ast.Attribute)
    }
    report(
        [
            f"nothing reads {name}"
            for name, option in SETTINGS.items()
            if option.field not in read | {"insecure"}
        ]
    )


def imported_test_files(tree: ast.Module) -> Iterator[tuple[int, str]]:
    """(line, name) of each import that names a test file or a test."""
    for item in ast.walk(tree):
        if isinstance(item, ast.Import | ast.ImportFrom):
            for alias in item.names:
                name = f"{getattr(item, 'module', None) or ''}.{alias.name}".lstrip(".")
                is_ours = getattr(item, "level", 0) or name.startswith("tests.")
                if is_ours and ".test_" in f".{name}":
                    yield item.lineno, name


def test_no_test_file_is_imported():
    """A test file can change or go without breaking another one.

    ``mutants/claims.py`` is exempt, because its job is to run other tests with a planted bug.
    """
    report(
        [
            f"{path.relative_to(ROOT)}:{line}: move {name} into a harness module"
            for path in sorted((ROOT / "tests").rglob("*.py"))
            if path != ROOT / "tests/mutants/claims.py"
            for line, name in imported_test_files(tree_of(path))
        ]
    )


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ("from tests.node.test_node import story", True),
        ("from tests.node import test_node as other", True),
        ("import tests.node.test_node", True),
        ("def f():\n    from .test_node import story", True),
        ("from . import test_node", True),
        ("from tests.node.cluster import run", False),
        ("from aiohttp.test_utils import TestServer", False),
    ],
)
def test_rule_on_test_files_itself(source, is_found):
    assert any(imported_test_files(ast.parse(source))) is is_found


def test_coroutines_are_run_without_a_plugin():
    """asyncio.run in the test is explicit, whereas a plugin brings its own loop, policy and warnings."""
    report(
        [
            f"{path.relative_to(ROOT)}:{item.lineno}: {dotted(item)}"
            for path in sorted((ROOT / "tests").rglob("*.py"))
            for item in ast.walk(tree_of(path))
            if isinstance(item, ast.Attribute)
            and dotted(item) in ("pytest.mark.asyncio", "pytest_asyncio.fixture")
        ]
    )


def test_no_compiled_module_keeps_a_generator_expression_in_a_variable():
    """Cython may put the variable into the generator's closure. That cycle keeps their data in memory."""
    findings = [
        f"{path.relative_to(PACKAGE)}:{node.lineno}"
        for path in sorted(PACKAGE.rglob("*.py"))
        if path.with_suffix(".pxd").exists()
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.Assign | ast.AnnAssign) and isinstance(node.value, ast.GeneratorExp)
        if not (isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Tuple))
    ]
    report(findings)
