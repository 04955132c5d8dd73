"""User-written studies: the example of the manual, and how workers import a study's modules."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from sadik.env.imports import PYTHON
from sadik.study import Options
from sadik.study.catalogue import find_study

DOCS = Path(__file__).resolve().parents[2] / "docs"
EXAMPLE = DOCS / "studies/slow-disks.py"


def test_the_manual_links_to_its_example():
    """Readers start from the file that these tests run."""
    assert f"](../studies/{EXAMPLE.name})" in (DOCS / "study" / "studies.md").read_text()


def test_worker_processes_find_the_functions_of_a_study_file():
    """The workers load the file, too. Rows are in the order of their inputs."""
    study = find_study(str(EXAMPLE))
    assert study.name == "slow-disks"
    table = study.run(Options(effort=0.02, repetitions=1, jobs=2, file=study.file))
    assert table.column("w") == [1, 1, 1, 2, 2, 2, 3, 3, 3]


STUDY = """
import sys
import neighbour
from sadik.study import Table
from sadik.study.experiment import Experiment, Setting

def run(options):
    return Table(["square"], [[square] for square in options.map(neighbour.square, [2, 3])])

if __name__ == "__main__":
    print(Experiment(Setting(nodes=1, seconds=0.1, rate=neighbour.full, python=sys.executable)).run(
        neighbour.ONCE
    ).column("failed"))
"""
NEIGHBOUR = """
from sadik.study import Options
ONCE = Options(repetitions=1)
square = lambda number: number * number
def full(time_s): return 1
"""


@pytest.fixture
def study_path(tmp_path):
    """The path of a study that imports the module beside it."""
    (folder := tmp_path / "folder").mkdir()
    (folder / "neighbour.py").write_text(NEIGHBOUR)
    (folder / "question.py").write_text(STUDY)
    return folder / "question.py"


def output_of(*command, cwd):
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


def test_a_study_and_its_workers_import_the_module_beside_it(study_path, tmp_path):
    """They do so from any directory, and no file there hides a module that Sadik imports later."""
    for name in ("cloudpickle", "random"):
        study_path.with_name(f"{name}.py").write_text("raise SystemExit('hidden')")
    program = "import sys; from sadik.cli.main import main; sys.exit(main(sys.argv[1:]))"
    words = "study", "folder/question.py", "--jobs", "2"
    assert output_of(*PYTHON, "-c", program, *words, cwd=tmp_path)[-2:] == ["4", "9"]


@pytest.mark.deep
def test_another_python_imports_the_module_beside_a_script(study_path, tmp_path):
    assert output_of(sys.executable, study_path, cwd=tmp_path) == ["[0.0]"]
