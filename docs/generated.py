"""The parts of the manual that are made from code; ``make docs`` writes them."""

from __future__ import annotations

import re
from collections.abc import Callable
from itertools import groupby
from pathlib import Path

from docs import monitoring
from sadik.cli.options import flag_of
from sadik.commands.unsupported import refused_by_reason
from sadik.config import SETTINGS
from sadik.settings import Setting
from tests.mutants.catalogue import MUTANTS, WITHOUT
from tests.mutants.claims import STORIES
from tests.mutants.mutant import Mutant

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


PLANTED_BUGS = """\
# Planted bugs

Do the checkers of the [simulated world](../study/simulation.md) notice a bug? To find out, `make mutants`
plants known bugs in the code, one at a time, and runs the simulator until a checker notices.

```sh
make mutants                        # all bugs
make mutants ARGS="--mutant Z4"     # one bug
```

Three kinds of tests look for a bug:

- **Seeds** run until the bug breaks a [promise](simulator.md#what-is-checked). They use the profiles in
  which the bug can do harm. The same seed then runs without the bug. If it fails again, it has not found
  the bug.
- **Claims** are tests on one small cluster (`test_one_cluster*.py` and some in `tests/features/consistent`).
  They look for bugs that seeds hardly ever reach.
- **Stories** are tests that send random commands to a small cluster or a kernel, and compare the answers with
  those of a model. `tests/mutants/claims.py` names them. A bug counts as noticed only if `make test` would
  notice it.

The command fails if a bug is not noticed within 5,000 seeds. `make test` plants the bugs that claims or seeds
find within seconds. `make test-all` plants all bugs that have claims or stories.

`make docs` writes this page from `tests/mutants`.

## Watching a bug

A [scenario](../study/simulation.md#scenarios) can be played with one bug, and recorded for the
[page that scrubs through a run](../study/run-files.md#scrubbing-through-a-run):

```sh
.venv/bin/python -m tests.mutants --mutant "a read is answered too early" \\
    --scenario docs/scenarios/cut-off-site.txt --record run.jsonl
sadik sim view run.jsonl            # writes run.html, which opens at the stale read
sadik check history run.jsonl       # says which models the bug has broken
```

The first command prints how the bug changes the output of the scenario, and fails if it changes nothing. The
name of a bug is the bold text of its row below.

## Mutations

A mutation is one small mistake: `<` in place of `<=`, `or` in place of `and`, `if` in place of `while`, a
negated condition, or a dropped call. After changing a file, use mutations to find its untested lines:

```sh
.venv/bin/python -m tests.mutants.mutations sadik/features/access/users.py             # 20 at random
.venv/bin/python -m tests.mutants.mutations sadik/features/access/users.py --line 138  # only on one line
.venv/bin/python -m tests.mutants.mutations sadik/features/access/users.py --number 7  # the seventh again
```

Mutations are planted in memory, so no file changes. The file's own tests look for each one first. Then come
the tests beside them, and 100 seeds (`--seeds`). A mutation that `LIVES` is a missing test, dead code, or a
change without an effect. The command then fails. Try a new test on it with `--number`,
`--test FILE` and `--seeds 0`.

To measure the tests of the protocols, draw a uniform sample from all of their mutations:

```sh
.venv/bin/python -m tests.mutants.mutations --protocol all --count 60 --draw 7  # 7 seeds the sample
```

`--protocol` also takes `takeover`, `conversion`, `barrier`, `eviction`, `expiry`, `refill` or
`tombstone-proof`. `tests/mutants/protocols.py` lists their files and tests. Deep tests run too, but simulator
seeds run only with `--seeds`.

Each group of tests gets 6 CPU-seconds per mutation, fastest first, and the remaining cases of a parametrized
test are skipped after 1.5 CPU-seconds. The full suite may therefore catch a mutation that survives here.

## Bugs

Z1 to Z26 are bugs that other stores have had, such as Riak, Bitcask, Cassandra, Scylla and NATS. Each is
planted in the form that Sadik's code could have. Its row begins with the store that had it, or with the
name by which the bug is known. The other bugs have the name of the promise that they break, or of
their feature.

Each row tells how the code behaves with the bug. The last column has the promises that were broken, and the
profiles in which seeds break them.

| | bug | noticed by |
|---|---|---|
"""

WITHOUT_MUTANT = """
## Bugs that are not planted

| | bug, and why it is not planted |
|---|---|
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


def planted_bugs() -> str:
    """Every mutant, and the known bugs that have none."""
    return "".join(
        [
            PLANTED_BUGS,
            *map(_mutant, MUTANTS),
            WITHOUT_MUTANT,
            *(f"| {row} | {_without_numbers(reason)} |\n" for row, reason in WITHOUT.items()),
        ]
    )


def _without_numbers(story: str) -> str:
    """The names of stores in place of their issues' numbers."""
    named = re.sub(r"(?:riak_\w+|(\w+))#\d+", lambda found: (found[1] or "riak").capitalize(), story)
    return named.replace("Riak, Riak", "Riak").replace("Nats", "NATS")


def _mutant(one: Mutant) -> str:
    promises = ", ".join(one.caught_by)
    found = [f"{promises} in `{'`, `'.join(one.profiles)}`"] if promises else []
    found += ["a claim"] if set(one.claims) - STORIES else []
    found += ["a story"] if STORIES.intersection(one.claims) else []
    return f"| {', '.join(one.rows)} | **{one.name}.** {_without_numbers(one.story)} | {'; '.join(found)} |\n"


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
    "inside/planted-bugs.md": planted_bugs,
    "redis.md": redis_clients,
    "deploy/alerts.yml": monitoring.alerts,
    "deploy/grafana.json": monitoring.board,
}

if __name__ == "__main__":
    for name, page in PAGES.items():
        (Path(__file__).parent / name).write_text(page())
