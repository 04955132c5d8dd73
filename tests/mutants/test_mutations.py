"""The mutation tool: each mutation changes one thing, and the tests of its file notice it."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from tests.mutants.mutation import are_apart, groups_apart, mutations_of, planted_together
from tests.mutants.mutations import (
    ROOT,
    Hunt,
    changed_lines,
    changed_targets,
    file_target,
    listed_files,
    matching,
    nearest,
    targets_of,
)
from tests.mutants.noticing import Look, Looker
from tests.mutants.planting import Loaded, listen, probed
from tests.mutants.protocols import PROTOCOLS

PATH = Path("sadik/x.py")
SOURCE = """
def f(ä: int | None, b, c) -> str | None:
    if ä < b and c not in ä:
        log.info("nothing")
        c.add(b)
    if not c:
        raise ValueError(f"{ä is None}")
    return ä | b if not c else None
"""


def test_each_mutation_changes_one_condition_or_call() -> None:
    mutations = list(mutations_of(PATH, SOURCE, ast.parse(SOURCE)))
    assert {mutation.planted(SOURCE).splitlines()[mutation.line - 1].strip() for mutation in mutations} == {
        "if ä <= b and c not in ä:",
        "if ä < b or c not in ä:",
        "if ä < b and c in ä:",
        "if (not (ä < b and c not in ä)):",
        "0 and (c.add(b))",
        "if (not (not c)):",
        "return ä & b if not c else None",
        "return ä | b if (not (not c)) else None",
    }
    for mutation in mutations:
        assert ast.dump(ast.parse(mutation.planted(SOURCE))) != ast.dump(ast.parse(SOURCE))


@pytest.mark.parametrize(
    ("body", "count"), [("a -= 1", 1), ("for b in a: break", 1), ("if a: break", 0), ("continue", 0)]
)
def test_while_becomes_if_unless_the_loop_has_a_jump(body: str, count: int) -> None:
    source = f"def f(a):\n    while a:\n        {body}\n"
    mutants = [mutation.planted(source) for mutation in mutations_of(PATH, source, ast.parse(source))]
    assert mutants.count(source.replace("while", "if")) == count


@pytest.mark.parametrize("name", PROTOCOLS)
def test_every_pattern_of_a_protocol_matches(name: str) -> None:
    protocol = PROTOCOLS[name]
    for folder, patterns in zip(("sadik", "tests", "tests"), protocol, strict=True):
        for pattern in patterns.split():
            assert matching(folder, pattern.partition("::")[0]), pattern
    for target in targets_of(name):
        for function in target.functions:
            assert re.search(rf"(def|class) {function}\b", (ROOT / target.path).read_text()), function


def test_every_file_of_node_admission_and_commit_order_has_a_protocol() -> None:
    files = matching("sadik", "node/**/*.py")
    subject = re.compile(r'\A"""Admission control|^class CommitOrder:|commit_order\.add', re.MULTILINE)
    files += [file for file in matching("sadik", "**/*.py") if subject.search((ROOT / file).read_text())]
    assert [file for file in files if Path(file) not in listed_files()] == []


def test_a_file_belongs_to_the_first_protocol_that_matches_it() -> None:
    fence = Path("sadik/node/data/fence.py")
    assert fence in [target.path for target in targets_of("takeover")]
    assert fence not in [target.path for target in targets_of("store")]


def test_a_mutation_of_several_targets_is_drawn_once() -> None:
    whole = file_target(Path("sadik/node/takeover/scopes.py"))
    (part,) = (target for target in targets_of("witness") if target.path == whole.path)
    totals = [Hunt(targets, 1, 1, 0, (), ()).total for targets in ([part], [whole], [part, whole])]
    assert 0 < totals[0] < totals[1] == totals[2]
    assert {*part.stages[1], "tests/node/takeover/test_decisions.py"} <= {*whole.stages[1]}


def test_changed_lines_are_those_of_the_work_tree_and_a_renamed_file_has_none(tmp_path: Path) -> None:
    def git(*words: str) -> None:
        subprocess.run(["git", *words], cwd=tmp_path, check=True, capture_output=True)

    def write(**files: str) -> None:
        for name, lines in files.items():
            tmp_path.joinpath(f"{name}.py").write_text("".join(f"{line}\n" for line in lines))
        git("add", ".")

    git("init")
    write(edited="abcdef", shortened="gh", old="ijk", removed="lm")
    git("-c", "user.name=a", "-c", "user.email=a@b", "commit", "--no-gpg-sign", "-m", "Begin")
    git("mv", "old.py", "renamed.py")
    git("rm", "removed.py")
    write(edited="aXcdYZf", shortened="g", added="no")
    assert changed_lines("HEAD", tmp_path) == {Path("edited.py"): {2, 5, 6}, Path("added.py"): {1, 2}}


def test_mutations_of_changed_lines_face_the_changed_tests() -> None:
    files = [
        "sadik/node/throttle.py",
        "tests/api/test_a.py",
        "tests/node/test_b.py",
        "tests/system/test_c.py",
    ]
    (target,) = changed_targets({Path(file): {3} for file in files})
    assert target.stages[0] == ["tests/node/test_throttle.py", files[2]]
    assert {*files} & {*target.stages[1]} == {files[1], files[2]}
    assert {mutation.line for mutation in target.mutations(SOURCE, ast.parse(SOURCE))} == {3}


def test_non_overlapping_mutations_are_planted_together() -> None:
    mutations = {mutation.text: mutation for mutation in mutations_of(PATH, SOURCE, ast.parse(SOURCE))}
    apart = [mutations["<="], mutations["in"], mutations["or"]]
    assert are_apart(apart)
    assert "if ä <= b or c in ä:" in planted_together(apart, SOURCE)
    overlapping = [*apart, mutations["(not (ä < b and c not in ä))"]]
    assert groups_apart(dict(enumerate(overlapping))) == [[0, 1, 2], [3]]


@pytest.mark.deep
def test_bisection_finds_the_mutations_that_fail_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = "def f(a, b):\n    return (1 if a < b else 2), a > b, a == b\n"
    tmp_path.joinpath("crowded.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    path, tree = Path("crowded.py"), ast.parse(source)
    mutations = list(mutations_of(path, source, tree))
    looker = Looker(mutations, {path: source}, {path: ast.parse(source)})
    look = Look("f", lambda: sys.modules["crowded"].f(1, 2) == (1, False, False), 0, frozenset(), True)
    found = looker.noticed_among(range(len(mutations)), look)
    assert {mutations[number].text for number in found} == {"(not (a < b))", "!="}


def test_a_module_has_its_own_tests_first() -> None:
    own, others = nearest(Path("sadik/node/coordinator/forwards.py"))
    assert own == ["tests/node/coordinator/test_forwards.py"]
    assert "tests/node/coordinator/test_batches.py" in others


def test_functions_are_patched_in_place_and_probes_report_reached_mutations(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = "def f(a, b):\n    return 1 if a < b else 2\n"
    tmp_path.joinpath("mutationped.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    path = Path("mutationped.py")
    loaded = Loaded(path)
    f = sys.modules["mutationped"].f
    tree = ast.parse(source)
    mutations = dict(enumerate(mutations_of(path, source, tree)))
    boundary = next(number for number, mutation in mutations.items() if mutation.text == "<=")

    reached: set[int] = set()
    listen(reached.add)
    loaded.become(loaded.compiled(probed(tree, mutations)))
    assert f(1, 2) == 1
    assert boundary not in reached
    assert f(2, 2) == 2
    assert reached == set(mutations)

    loaded.become(loaded.compiled(mutations[boundary].planted(source)))
    assert f(2, 2) == 1
    loaded.become(loaded.compiled(source))
    assert f(2, 2) == 2


def test_probes_accept_numpy_arrays() -> None:
    source = "def f(a):\n    return a < 2\n"
    tree, names, reached = ast.parse(source), {}, []
    listen(reached.append)
    exec(compile(probed(tree, dict(enumerate(mutations_of(PATH, source, tree)))), PATH, "exec"), names)
    assert (names["f"](np.array([1, 2])).tolist(), reached) == ([True, False], [0])


@pytest.mark.deep
@pytest.mark.parametrize("file", ["node/throttle.py", "comms/mailbox.py"], ids=["plain", "compiled"])
def test_tests_notice_mutations(file: str) -> None:
    own = "tests/" + file.replace("/", "/test_")
    arguments = (f"sadik/{file}", "--count", "4", "--seeds", "0", "--test", own)
    command = [sys.executable, "-m", "tests.mutants.mutations", *arguments]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert f"noticed by {own}" in done.stdout, done.stdout + done.stderr
