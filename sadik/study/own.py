"""Loads a user's study from a Python file, and pickles a user's code for other processes."""

from __future__ import annotations

import importlib.util
import pickle
import sys
from pathlib import Path
from types import ModuleType

from sadik.errors import InvalidRequest


def load_file(path: str) -> ModuleType | None:
    """Import a file as a module; None for an empty path. Errors of the file are passed on.

    The module has the same name in every process, so that workers find its functions. The file's directory
    goes to the end of the module path, so the file can import the modules beside it, and none of them hides a
    module that Sadik needs.
    """
    if not path:
        return None
    name = f"study_{Path(path).stem}"
    spec = importlib.util.spec_from_file_location(name, path)
    if spec is None or spec.loader is None:
        raise ImportError(f"{path} is not a Python file")
    if (directory := str(Path(path).resolve().parent)) not in sys.path:
        sys.path.append(directory)
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module
    spec.loader.exec_module(module)
    return module


def pickled(value: object) -> bytes:
    """Pickle a value, including the code of classes and functions that another process cannot import.

    Raises:
        InvalidRequest: The value refers to something that cannot be pickled, such as a lock.
    """
    import cloudpickle

    try:
        return bytes(cloudpickle.dumps(value))
    except (pickle.PicklingError, TypeError) as error:
        raise InvalidRequest(f"cannot pickle a study object for a worker process: {error}") from error
