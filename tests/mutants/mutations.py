"""``python -m tests.mutants.mutations FILE...`` reports the mutations that no test notices.

Mutations are drawn at random from the named files, and planted in memory: no file changes. Each one faces, in
this order, the test file named after its module, the tests of its protocols or else of its folder, and seeds
of the simulator. A mutation that survives is a missing test, dead code, or a change without an effect.
``--protocol`` adds the files that ``protocols.py`` lists, and ``--since`` the lines changed since a commit.
"""

from __future__ import annotations

import ast
import os
import random
import re
import subprocess
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import NamedTuple

import click
import pytest

from tests.mutants.mutation import Mutation, groups_apart, mutations_of
from tests.mutants.noticing import Look, Looker, function_of
from tests.mutants.protocols import PROTOCOLS

ROOT = Path(__file__).resolve().parents[2]
STAGES = ("its tests", "tests beside", "integration tests")
QUICK_S, SLOW_S = 1.2, 4.0
"""The CPU time for a test in the first and second pass. Bisection repeats a test, so slow ones come last."""
_ROUND = 10
_UNAFFECTED = ("tests/system/", "tests/mutants/", "tests/test_")
"""These tests read source files or start processes, so a mutation in memory does not reach them."""


def nearest(path: Path) -> tuple[list[str], list[str]]:
    """Return the test file named after a module, and the other test files in its folder and the parent
    folders."""
    folder = Path("tests", *path.relative_to("sadik").parts[:-1])
    first = folder / f"test_{path.stem.strip('_')}.py"
    folders = [folder, *folder.parents[: len(folder.parts) - 2]]
    others = [
        path.relative_to(ROOT) for parent in folders for path in sorted((ROOT / parent).glob("test_*.py"))
    ]
    return [str(first)] if first in others else [], [str(test) for test in others if test != first]


class Target(NamedTuple):
    """A source file, or some of its functions or lines, with the test files of each of the ``STAGES``."""

    path: Path
    stages: Sequence[list[str]]
    functions: Sequence[str] = ()
    lines: Collection[int] = ()

    def mutations(self, source: str, tree: ast.Module) -> Iterator[Mutation]:
        if self.functions:
            named = [node for node in ast.walk(tree) if getattr(node, "name", "") in self.functions]
            tree = ast.Module(named, [])
        found = mutations_of(self.path, source, tree)
        return (mutation for mutation in found if not self.lines or mutation.line in self.lines)


@cache
def listed_files() -> dict[Path, dict[str, list[str]]]:
    """The protocols of each file, each with its functions if it lists only some."""
    listed: dict[Path, dict[str, list[str]]] = {}
    for name, protocol in PROTOCOLS.items():
        for source in protocol.sources.split():
            pattern, _, functions = source.partition("::")
            for file in matching("sadik", pattern):
                owners = listed.setdefault(Path(file), {})
                if all(owners.values()):
                    owners[name] = functions.split(",") if functions else []
    return listed


def targets_of(name: str) -> Iterator[Target]:
    protocol = PROTOCOLS[name]
    later = [matching("tests", patterns) for patterns in (protocol.tests, protocol.integration)]
    for path, owners in listed_files().items():
        if name in owners:
            yield Target(path, [nearest(path)[0], *later], owners[name])


def file_target(path: Path) -> Target:
    """A whole file, with the tests of its protocols if it has any, or else with the nearest tests."""
    own, others = nearest(path)
    protocols = [PROTOCOLS[name] for name in listed_files().get(path, ())]
    tests = matching("tests", " ".join(protocol.tests for protocol in protocols))
    integration = matching("tests", " ".join(protocol.integration for protocol in protocols))
    return Target(path, [own, tests or others, integration])


def changed_lines(commit: str, root: Path = ROOT) -> dict[Path, set[int]]:
    """The lines that the work tree has added or changed since a commit, in Python files that git tracks."""
    command = ["git", "diff", "--unified=0", "--find-renames", "--no-prefix", commit, "--", "*.py"]
    diff = subprocess.run(command, cwd=root, stdout=subprocess.PIPE, text=True, check=True).stdout
    changed: dict[Path, set[int]] = {}
    for file, first, count in re.findall(r"^\+\+\+ (.+)|^@@ \S+ \+(\d+),?(\d*) @@", diff, re.MULTILINE):
        if file:
            lines = changed[Path(file)] = set()
        else:
            lines.update(range(int(first), int(first) + int(count or 1)))
    return {path: lines for path, lines in changed.items() if lines}


def changed_targets(changed: Mapping[Path, set[int]]) -> Iterator[Target]:
    """Yield targets for the changed lines of the package. They also face the changed tests, the nearest
    first."""
    tests = [str(path) for path in changed if path.name.startswith("test_")]
    tests = [test for test in tests if not test.startswith(_UNAFFECTED)]
    for path, lines in changed.items():
        if path.is_relative_to("sadik"):
            own, usual, integration = file_target(path).stages
            folder = str(Path("tests", *path.parts[1:2]))
            near = [test for test in tests if test.startswith(folder)]
            yield Target(path, [own + near, usual + tests, integration], lines=lines)


def matching(folder: str, patterns: str) -> list[str]:
    paths = [path for pattern in patterns.split() for path in sorted((ROOT / folder).glob(pattern))]
    return [str(path.relative_to(ROOT)) for path in paths]


class Hunt:
    """A pytest plugin that runs the collected tests against the mutations, and reports what notices each."""

    def __init__(
        self,
        targets: Sequence[Target],
        count: int,
        draw: int,
        seeds: int,
        lines: Sequence[int],
        numbers: Sequence[int],
    ) -> None:
        self._sources = {target.path: (ROOT / target.path).read_text() for target in targets}
        self._trees = {path: ast.parse(source) for path, source in self._sources.items()}
        # A mutation of several targets is drawn as often as any other, and gets the tests of all.
        self._stages: dict[Mutation, dict[str, list[str]]] = {}
        for target in targets:
            for mutation in target.mutations(self._sources[target.path], self._trees[target.path]):
                for stage, files in zip(STAGES, target.stages, strict=False):
                    self._stages.setdefault(mutation, {}).setdefault(stage, []).extend(files)
        found = [mutation for mutation in self._stages if not lines or mutation.line in lines]
        self.total = len(found)
        self.mutations = random.Random(draw).sample(found, min(count, len(found)))
        self.alive = {
            number: mutation
            for number, mutation in enumerate(self.mutations)
            if not numbers or number + 1 in numbers
        }
        self.count = len(self.alive)
        self._seeds = seeds

    @property
    def tests(self) -> list[str]:
        """The test files to run against the surviving mutations."""
        stages = (files for mutation in self.alive.values() for files in self._stages[mutation].values())
        return sorted({file for files in stages for file in files})

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        items: dict[str, list[pytest.Item]] = {}
        for item in session.items:
            items.setdefault(item.nodeid.partition("::")[0], []).append(item)
        looker = Looker(self.mutations, self._sources, self._trees)
        session.config.pluginmanager.register(looker)
        for limit_s in (QUICK_S, SLOW_S):
            postponed = {}
            for file in self._needed_files():
                if tests := items.pop(file, None):
                    began_s = _cpu_s()
                    rests = [
                        self._run_tests(looker, group, tests, limit_s) for group in groups_apart(self.alive)
                    ]
                    postponed[file] = max(rests, key=len)
                    click.echo(f"# {file}: {_cpu_s() - began_s:.1f} s")
            items = postponed
        for first in range(0, self._seeds, _ROUND):
            if self.alive:
                for seed in looker.seeds(range(first, min(first + _ROUND, self._seeds))):
                    self._look(looker, list(self.alive), seed)
        for number in self.alive:
            self._tell(number, "LIVES")
        return True

    def _needed_files(self) -> Iterator[str]:
        """The test files of each mutation, stage by stage, for as long as it survives."""
        for stage in STAGES:
            for number, mutation in list(self.alive.items()):
                for file in self._stages[mutation].get(stage, ()):
                    if number in self.alive:
                        yield file

    def _run_tests(
        self, looker: Looker, numbers: list[int], tests: list[pytest.Item], limit_s: float
    ) -> list[pytest.Item]:
        """Run the tests of a file against some mutations. Returns those left for the second pass."""
        while numbers and (index := looker.first_failure(numbers, tests, limit_s)) is not None:
            failed, *tests = tests[index:]
            look = looker.test(failed, limit_s)
            if limit_s == QUICK_S and look.cpu_s > QUICK_S / 2:
                return [failed, *tests]
            self._look(looker, numbers, look)
            numbers = [number for number in numbers if number in self.alive]
            if not look.passed:
                tests = [test for test in tests if function_of(test) != function_of(failed)]
        return []

    def _look(self, looker: Looker, numbers: Sequence[int], look: Look) -> None:
        if not look.passed:
            click.echo(f"# {look.name} does not count: it fails or is too slow without a mutation")
            return
        for number in looker.noticed_among([number for number in numbers if number in look.reached], look):
            del self.alive[number]
            self._tell(number, f"noticed by {look.name}")

    def _tell(self, number: int, text: str) -> None:
        mutation = self.mutations[number]
        line = mutation.planted(self._sources[mutation.path]).splitlines()[mutation.line - 1].strip()
        click.echo(f"{number + 1}/{len(self.mutations)} {mutation.path}:{mutation.line} {text}: {line}")


def _cpu_s() -> float:
    return sum(os.times()[:4])


@click.command()
@click.argument("files", nargs=-1, type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option(
    "--protocol",
    "protocols",
    type=click.Choice(["all", *PROTOCOLS]),
    multiple=True,
    help="Mutate the files of a protocol.",
)
@click.option(
    "--since", metavar="COMMIT", help="Mutate the lines of sadik/ that have changed since a commit."
)
@click.option(
    "--exclude",
    "excluded",
    type=click.Path(exists=True, path_type=Path),
    multiple=True,
    help="Skip this path.",
)
@click.option("--count", type=click.IntRange(1), default=20, show_default=True, help="Mutations to plant.")
@click.option(
    "--seeds",
    type=click.IntRange(0),
    help="For each mutation: by default 100, or 0 with --protocol or --since.",
)
@click.option("--draw", default=1, show_default=True, help="Another number draws other mutations.")
@click.option("--line", "lines", type=click.IntRange(1), multiple=True, help="Only mutations on this line.")
@click.option("--number", "numbers", type=click.IntRange(1), multiple=True, help="Only this one of the draw.")
@click.option(
    "--test",
    "tests",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    multiple=True,
    help="Look with this file of tests, and not with the nearest ones.",
)
def mutations(
    files: tuple[Path, ...],
    protocols: tuple[str, ...],
    since: str | None,
    excluded: tuple[Path, ...],
    count: int,
    seeds: int | None,
    draw: int,
    lines: tuple[int, ...],
    numbers: tuple[int, ...],
    tests: tuple[Path, ...],
) -> None:
    """Change conditions of FILES one at a time, and report the changes that no test notices."""
    sources, skipped, chosen = (
        [path.resolve().relative_to(ROOT) for path in paths] for paths in (files, excluded, tests)
    )
    targets = [*map(file_target, sources)]
    for name in PROTOCOLS if "all" in protocols else protocols:
        targets += targets_of(name)
    if since:
        targets += changed_targets(changed_lines(since))
    targets = [target for target in targets if not any(map(target.path.is_relative_to, skipped))]
    if chosen:
        targets = [target._replace(stages=[[*map(str, chosen)]]) for target in targets]
    if seeds is None:
        seeds = 0 if protocols or since else 100
    hunt = Hunt(targets, count, draw, seeds, lines, numbers)
    if not hunt.alive:
        raise click.UsageError("no mutation is selected: name a file, a --protocol or --since")
    is_compiled = any((ROOT / mutation.path).with_suffix(".pxd").exists() for mutation in hunt.alive.values())
    if is_compiled and os.environ.get("SADIK_KERNELS", "native") == "native":
        # A mutation is planted in the source, so the source must run.
        os.execve(sys.executable, sys.orig_argv, os.environ | {"SADIK_KERNELS": "mixed"})
    # The hunt reports each result itself, so pytest's output is suppressed.
    quiet = ["-q", "-s", "--tb=no", "--continue-on-collection-errors", "-p", "no:cacheprovider"]
    pytest.main([*quiet, "--assert=plain", "-m", "not torture", *hunt.tests], plugins=[hunt])
    click.echo(f"{hunt.count - len(hunt.alive)} of {hunt.count} noticed")
    click.echo(f"# drawn from {hunt.total} mutations; {_cpu_s():.0f} s of CPU time")
    sys.exit(1 if hunt.alive else 0)


if __name__ == "__main__":
    mutations()
