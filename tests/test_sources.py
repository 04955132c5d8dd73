"""The compiled modules and their pure Python sources with the reference kernels run a cluster identically."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from sadik.sim.profiles.catalogue import PROFILES
from sadik.sim.profiles.run import run_seed
from sadik.sources import BUILT

ROOT = Path(__file__).resolve().parent.parent
COMPILED = sorted(
    ".".join(path.relative_to(ROOT).with_suffix("").parts)
    for path in (ROOT / "sadik").rglob("*.pxd")
    if path.with_suffix(".py").exists()
)
SEED = 11


def printed(program, kernels):
    environment = os.environ | {"SADIK_KERNELS": kernels, "PYTHONHASHSEED": "random"}
    result = subprocess.run([sys.executable, "-c", program], cwd=ROOT, env=environment, capture_output=True)
    assert result.returncode == 0, result.stderr.decode()
    return json.loads(result.stdout)


@pytest.mark.parametrize(
    ("kernels", "suffixes"), [("native", ["so", "so"]), ("mixed", ["py", "so"]), ("reference", ["py", "py"])]
)
def test_variable_chooses_the_files_of_modules_and_kernels(kernels, suffixes):
    if kernels == "native" and not BUILT.has_modules():
        pytest.skip("the modules are not compiled")
    program = (
        "import importlib, json\n"
        f"modules = [importlib.import_module(name) for name in {COMPILED}]\n"
        "from sadik.kernels import batch\n"
        "print(json.dumps([one.__file__[-2:] for one in (*modules, batch)]))"
    )
    assert printed(program, kernels) == [suffixes[0]] * len(COMPILED) + suffixes[1:]


def test_no_declaration_has_a_decorator_that_cython_ignores_there():
    for name in COMPILED:
        text = (ROOT / f"{name.replace('.', '/')}.pxd").read_text()
        assert set(re.findall(r"@cython\.(\w+)", text)) <= {"final", "locals"}, name


@pytest.mark.parametrize(
    "profiles",
    [
        pytest.param(["three", "wide"], id="two"),
        *(pytest.param(list(PROFILES)[at::6], marks=pytest.mark.torture, id=f"part {at}") for at in range(6)),
    ],
)
def test_seeds_have_the_same_history_in_plain_python(profiles):
    """The hash covers every message, disk operation and answer of a run, with its time."""
    program = (
        "import json\n"
        "from sadik.sim.profiles.run import run_seed\n"
        f"print(json.dumps({{name: run_seed({SEED}, name).hash for name in {profiles}}}))"
    )
    assert printed(program, "reference") == {name: run_seed(SEED, name).hash for name in profiles}
