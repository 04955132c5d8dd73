"""``python -m tests.mutants.mutations FILE...`` reports the mutations that no test notices.

Mutations are drawn at random from the named files, and planted in memory: no file changes. Each is looked for
in turn by the tests whose names lead to its file, the other tests of the same folder, and seeds of all
profiles of the simulator. A mutation that lives is a missing test, dead code, or a change without an effect.

``--protocol`` takes the files and their tests from ``protocols.py`` instead.
"""

from __future__ import annotations

import ast
import os
import random
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import click
import pytest

from tests.mutants.mutation import Mutation, mutations_of
from tests.mutants.noticing import Look, Looker
from tests.mutants.protocols import PROTOCOLS, Protocol

ROOT = Path(__file__).resolve().parents[2]
STAGES = ("its tests", "tests beside", "integration tests")
LOOK_S_MAX = 6.0
"""Seconds of the processor that the tests of a stage may look for one mutation."""
_ROUND = 10


def nearest(path: Path) -> tuple[list[str], list[str]]:
    """The tests whose names lead to a module, and the other ones of their folder and those above it."""
    folder = Path("tests", *path.relative_to("sadik").parts[:-1])
    first = folder / f"test_{path.stem.strip('_')}.py"
    folders = [folder, *folder.parents[: len(folder.parts) - 2]]
    others = [one.relative_to(ROOT) for some in folders for one in sorted((ROOT / some).glob("test_*.py"))]
    return [str(first)] if first in others else [], [str(one) for one in others if one != first]


class Target(NamedTuple):
    """A source file, or one function of it, with the test files of each of the ``STAGES``."""

    path: Path
    stages: Sequence[list[str]]
    function: str = ""

    def mutations(self, source: str, tree: ast.Module) -> Iterator[Mutation]:
        if self.function:
            named = [node for node in ast.walk(tree) if getattr(node, "name", "") == self.function]
            tree = ast.Module(named, [])
        return mutations_of(self.path, source, tree)


def targets_of(protocol: Protocol) -> Iterator[Target]:
    for source in protocol.sources.split():
        pattern, _, function = source.partition("::")
        for path in map(Path, matching("sadik", pattern)):
            own, _ = nearest(path)
            later = [matching("tests", patterns) for patterns in (protocol.tests, protocol.integration)]
            stages = [own, *([file for file in files if file not in own] for files in later)]
            yield Target(path, stages, function)


def matching(folder: str, patterns: str) -> list[str]:
    paths = [path for pattern in patterns.split() for path in sorted((ROOT / folder).glob(pattern))]
    return [str(path.relative_to(ROOT)) for path in paths]


class Hunt:
    """Mutations, and what has noticed each: a plugin of one run of pytest, which collects the tests."""

    def __init__(
        self,
        targets: Sequence[Target],
        count: int,
        draw: int,
        seeds: int,
        lines: Sequence[int],
        numbers: Sequence[int],
    ) -> None:
        self._stages = {target.path: dict(zip(STAGES, target.stages, strict=False)) for target in targets}
        self._sources = {path: (ROOT / path).read_text() for path in self._stages}
        self._trees = {path: ast.parse(source) for path, source in self._sources.items()}
        found = [
            mutation
            for target in targets
            for mutation in target.mutations(self._sources[target.path], self._trees[target.path])
            if not lines or mutation.line in lines
        ]
        self.mutations = random.Random(draw).sample(found, min(count, len(found)))
        self.alive = {
            number: mutation
            for number, mutation in enumerate(self.mutations)
            if not numbers or number + 1 in numbers
        }
        self.count = len(self.alive)
        self.noticed: Counter[str] = Counter()
        self.reached: Counter[int] = Counter()
        self._seeds = seeds

    @property
    def tests(self) -> list[str]:
        """The files that look for the mutations."""
        stages = (files for mutation in self.alive.values() for files in self._stages[mutation.path].values())
        return sorted({file for files in stages for file in files})

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        items: dict[str, list[pytest.Item]] = {}
        for item in session.items:
            items.setdefault(item.nodeid.partition("::")[0], []).append(item)
        looker = Looker(self.mutations, self._sources, self._trees)
        session.config.pluginmanager.register(looker)
        looks: dict[str, list[Look]] = {}
        for stage in STAGES:
            for number, mutation in list(self.alive.items()):
                if not (files := self._stages[mutation.path].get(stage)):
                    continue
                for file in files:
                    if file not in looks:
                        looks[file] = looker.tests(items.get(file, ()))
                        _tell_of(file, looks[file])
                self._look(looker, number, stage, [look for file in files for look in looks[file]])
        for first in range(0, self._seeds, _ROUND):
            seeds = looker.seeds(range(first, min(first + _ROUND, self._seeds)))
            _tell_of(f"seeds from {first}", seeds)
            for seed in seeds:
                self._look_together(looker, seed)
        for number in self.alive:
            self._tell(number, f"LIVES, and {self.reached[number]} looks came to it")
        return True

    def _look(self, looker: Looker, number: int, stage: str, looks: Sequence[Look]) -> None:
        began_s = time.monotonic()
        chosen: list[Look] = []
        left_s = LOOK_S_MAX
        for look in sorted(looks, key=lambda look: look.cpu_s):
            if look.passed and number in look.reached and look.cpu_s < left_s:
                chosen.append(look)
                left_s -= look.cpu_s
        self.reached[number] += len(chosen)
        by = looker.noticed([number], chosen) if chosen else ""
        if by:
            del self.alive[number]
            self.noticed[stage] += 1
            self._tell(number, f"noticed by {stage} in {time.monotonic() - began_s:.1f} s, {by}")
        else:
            self._tell(number, f"missed by {stage}, {len(chosen)} of which came to it")

    def _look_together(self, looker: Looker, seed: Look) -> None:
        numbers = [number for number in self.alive if seed.passed and number in seed.reached]
        self.reached.update(numbers)
        for number in looker.noticed_among(numbers, seed):
            del self.alive[number]
            self.noticed["seeds"] += 1
            self._tell(number, f"noticed by seeds, {seed.name}")

    def _tell(self, number: int, text: str) -> None:
        mutation = self.mutations[number]
        line = mutation.planted(self._sources[mutation.path]).splitlines()[mutation.line - 1].strip()
        click.echo(f"{number + 1}/{len(self.mutations)} {mutation.path}:{mutation.line} {text}: {line}")


def _tell_of(name: str, looks: Sequence[Look]) -> None:
    failed = [look.name for look in looks if not look.passed]
    told = f", {len(failed)} fail without a mutation and do not count: {', '.join(failed)}" if failed else ""
    click.echo(f"# {name}: {len(looks)} looks in {sum(look.cpu_s for look in looks):.1f} s{told}")


@click.command()
@click.argument("files", nargs=-1, type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option(
    "--protocol",
    "protocols",
    type=click.Choice(["all", *PROTOCOLS]),
    multiple=True,
    help="Mutate the files of a protocol, and run its tests, including deep ones.",
)
@click.option("--count", type=click.IntRange(1), default=20, show_default=True, help="Mutations to plant.")
@click.option(
    "--seeds", type=click.IntRange(0), help="For each mutation: by default 100, or 0 with --protocol."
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
    count: int,
    seeds: int | None,
    draw: int,
    lines: tuple[int, ...],
    numbers: tuple[int, ...],
    tests: tuple[Path, ...],
) -> None:
    """Change conditions of FILES one at a time, and tell what nobody notices."""
    sources, chosen = ([one.resolve().relative_to(ROOT) for one in some] for some in (files, tests))
    targets = [Target(path, nearest(path)) for path in sources]
    for name in PROTOCOLS if "all" in protocols else protocols:
        targets += targets_of(PROTOCOLS[name])
    if chosen:
        targets = [target._replace(stages=[[*map(str, chosen)]]) for target in targets]
    if seeds is None:
        seeds = 0 if protocols else 100
    hunt = Hunt(targets, count, draw, seeds, lines, numbers)
    if not hunt.alive:
        raise click.UsageError("no mutation is selected: name a file or a --protocol")
    is_compiled = any((ROOT / one.path).with_suffix(".pxd").exists() for one in hunt.alive.values())
    if is_compiled and os.environ.get("SADIK_KERNELS", "native") == "native":
        # A mutation is planted in the source, so the source must run.
        os.execve(sys.executable, sys.orig_argv, os.environ | {"SADIK_KERNELS": "mixed"})
    # Each look is told of here, and not by pytest.
    quiet = ["-q", "-s", "--tb=no", "--continue-on-collection-errors", "-p", "no:cacheprovider"]
    imported = ["-W", "ignore::pytest.PytestAssertRewriteWarning"]
    deep = ["-m", "not torture"] if protocols else []
    pytest.main([*quiet, *imported, *deep, *hunt.tests], plugins=[hunt])
    click.echo(f"{hunt.count - len(hunt.alive)} of {hunt.count} noticed: {dict(hunt.noticed)}")
    click.echo(f"# {sum(os.times()[:4]):.0f} s of CPU time")
    sys.exit(1 if hunt.alive else 0)


if __name__ == "__main__":
    mutations()
