"""The parts of the manual that are made from code; ``make docs`` writes them."""

from __future__ import annotations

import re
from collections.abc import Callable
from itertools import groupby
from pathlib import Path

from docs import monitoring
from sadik.cli.options import flag_of
from sadik.commands.handlers.unsupported import refused_by_reason
from sadik.config import SETTINGS
from sadik.settings import Setting

CONFIGURATION = """\
# Configuration

`make docs` generates this page from `sadik/config.py`. Options come from three sources, in order of
precedence:

| source | example |
|---|---|
| flag | `sadik-node --sync-interval-ms 500ms` |
| environment variable | `SADIK_SYNC_INTERVAL_MS=500ms` |
| [TOML file](install.md#systemd) named by `--config` or `SADIK_CONFIG` | `sync_interval_ms = "500ms"` |

A node reads options only at startup and rejects unknown ones. All nodes need the same data limits and
`--horizon-ms`.

## Value syntax

**Sizes and durations** accept units: `64KiB`, `1.5GiB`, `500ms`, `2 hours`, `10d`. Bare numbers are bytes or
milliseconds. `MB` is rejected as ambiguous, but `--memory-max` reads `2gb`, `2Gi` and `2048m` as `2GiB`.

**Environment variables** are ignored if they are empty or injected by Kubernetes for a service named `sadik`.
Enclosing quotes are stripped, because Docker passes them through from env files.

**Paths** with stray quotes or spaces around them, a leading `$` or a trailing comment are rejected as likely
env file mistakes. To use such a path, prepend `./` or append `/`.

**Secrets** are 16 to 1024 bytes long. Enclosing quotes and spaces are part of the secret and cause a warning.

**The TOML file** is UTF-8, or UTF-16 with a byte order mark. Tables are optional. `[node]` accepts any
option. `[resp]`, `[http]`, `[tls]`, `[storage]`, `[limits]`, `[cluster]` and `[log]` accept their own options
and need no prefix: `cert` under `[tls]` is `tls_cert`.
"""


def configuration() -> str:
    """Every option, by group."""
    parts = [CONFIGURATION]
    for group, options in groupby(SETTINGS.values(), key=lambda option: option.group):
        parts += [f"\n## {group}\n\n", "| option | default | range | meaning |\n|---|---|---|---|\n"]
        parts += map(_option, options)
    return "".join(parts)


def _option(option: Setting) -> str:
    default = "" if option.default in (None, ()) else f"`{_spelled(option)}`"
    reach = ", ".join(f"`{choice}`" for choice in option.choices)
    if option.high and option.kind != "secret":
        reach = ", ".join(filter(None, (f"{option.spell(option.low)} to {option.spell(option.high)}", reach)))
    meaning = re.sub(r"`([^`]+)`|(--[a-z][a-z-]+)", r"`\1\2`", option.help)
    return f"| `{flag_of(option.name)}` | {default} | {reach} | {meaning} |\n"


def _spelled(option: Setting) -> str:
    return "false" if option.default is False else option.spell(option.default)


def redis_clients() -> str:
    """The page as it is, with a new table of the refused commands."""
    page = Path(__file__).with_name("redis.md").read_text()
    head = "| commands | reason |\n|---|---|\n"
    before, rest = page.split(head)
    rows = [f"| {_command_names(names)} | {reason} |\n" for reason, names in refused_by_reason().items()]
    return "".join([before, head, *rows, "\n", rest.partition("\n\n")[2]])


def _command_names(names: list[str]) -> str:
    """Subcommands share the name of their command, as in ``ACL LOAD/SAVE``."""
    groups = groupby((name.partition(" ") for name in names), key=lambda parts: parts[0] + parts[1])
    return " ".join(f"`{command}{'/'.join(parts[2] for parts in group)}`" for command, group in groups)


PAGES: dict[str, Callable[[], str]] = {
    "configuration.md": configuration,
    "redis.md": redis_clients,
    "deploy/alerts.yml": monitoring.alerts,
    "deploy/grafana.json": monitoring.board,
}

if __name__ == "__main__":
    for name, page in PAGES.items():
        (Path(__file__).parent / name).write_text(page())
