"""The list of studies, and how one is found by its name or its file."""

from __future__ import annotations

import importlib
import inspect
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from sadik.errors import InvalidRequest
from sadik.study.interface import Options, Plot, Published, Table
from sadik.study.own import load_file

VNODES: Final = "vnodes"
"""The name of the study whose cluster sizes ``--vary`` may set."""
STUDIES: Final = (
    *("balance", "imbalance", VNODES, "staleness", "clocks"),
    "visibility",
    *("coordination", "buffer", "versions", "repair", "sites", "exact"),
)
"""The names of the shipped studies' modules, in the order of the report."""
COMPARE: Final = "compare"
"""The name of the study that compares the settings of ``--vary``."""
REPLAY: Final = "replay"
"""The name of the study that replays a trace."""


@dataclass(frozen=True, slots=True)
class Study:
    """The description and the ``run`` function of a study, taken from its module.

    Attributes:
        title: First line of the module's docstring.
        method: The other paragraphs of that docstring.
        seconds: Usual time on two cores; 0 where the module does not say.
        input: A description of the file that ``--input`` takes; empty if the study reads none.
        live: Whether ``--from`` may fetch that input from a running cluster.
        file: The path of a user's study; empty for a shipped one.
    """

    name: str
    title: str
    method: Sequence[str]
    run: Callable[[Options], Table]
    seconds: float = 0
    plots: Sequence[Plot] = ()
    published: Published | None = None
    input: str = ""
    live: bool = False
    file: str = ""


def find_study(name: str) -> Study:
    """Load a shipped study by its name, or a user's study by its path.

    Raises:
        InvalidRequest: There is none, or the file is not a study.
    """
    if name in (*STUDIES, COMPARE, REPLAY):
        return _study_from_module(name, "", importlib.import_module(f"sadik.study.{name}"))
    if not is_file(name):
        known = f"{', '.join(STUDIES)}, {REPLAY} and {COMPARE}"
        raise InvalidRequest(f"unknown study {name!r}; available: {known}")
    try:
        module = load_file(name)
    except OSError as error:
        raise InvalidRequest(f"cannot read {name}: {error.strerror}") from None
    except Exception as error:
        raise InvalidRequest(f"cannot load {name}: {type(error).__name__}: {error}") from error
    assert module is not None
    if not callable(getattr(module, "run", None)):
        raise InvalidRequest(f"{name} is not a study: it has no function run(options)")
    return _study_from_module(Path(name).stem, str(Path(name).absolute()), module)


def run_study(name: str, options: Options | None = None, /, **vary: Any) -> Table:
    """Run a study as ``sadik study NAME`` does, and return its table.

    Args:
        name: A built-in study, or the path of a user's study.
        vary: As ``--vary``: for each field one value, or a list, tuple or range of values.
    Raises:
        InvalidRequest: There is no such study, or it cannot use these options.
    """
    study, options = find_study(name), options or Options()
    if vary and options.vary:
        raise InvalidRequest("give the values to vary as keyword arguments or in the options, not both")
    if (vary or options.vary) and name not in (COMPARE, REPLAY, VNODES):
        raise InvalidRequest(f"settings can be varied only in the studies {COMPARE}, {REPLAY} and {VNODES}")
    if options.input is not None and not study.input:
        raise InvalidRequest(f"study {study.name} does not accept an input file")
    if (options.trace or options.sample != 1) and name != REPLAY:
        raise InvalidRequest(f"only the {REPLAY} study accepts a trace")
    values = {
        field: given if isinstance(given, list | tuple | range) else [given] for field, given in vary.items()
    }
    return study.run(replace(options, file=study.file or options.file, vary=values or options.vary))


def is_file(name: str) -> bool:
    """Whether a study's name is the path of a user's file."""
    return name.endswith(".py") or "/" in name


def _study_from_module(name: str, file: str, module: ModuleType) -> Study:
    title, *method = inspect.cleandoc(module.__doc__ or name).split("\n\n")
    return Study(
        name,
        " ".join(title.split()),
        method,
        module.run,
        seconds=getattr(module, "SECONDS", 0),
        plots=getattr(module, "PLOTS", ()),
        published=getattr(module, "PUBLISHED", None),
        input=getattr(module, "INPUT", ""),
        live=getattr(module, "LIVE", False),
        file=file,
    )
