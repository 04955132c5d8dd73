"""A C compiler for the builds that tests make. These tests measure no speed, so it does not optimise."""

from __future__ import annotations

import os
import shlex
import sysconfig


def environment() -> dict[str, str]:
    """The variables by which setuptools uses this compiler. The last optimisation flag wins."""
    real = os.environ.get("CC") or sysconfig.get_config_var("CC")
    return {"CC": shlex.join(["sh", "-c", f'exec {real} "$@" -O0 -g0', "cc"])}
