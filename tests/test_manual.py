"""The manual is accurate: its examples run, its links resolve, and what it names exists."""

from __future__ import annotations

import ast
import inspect
import re
import subprocess
import tomllib
from functools import cache
from pathlib import Path

import click
import pytest

import sadik.client
from docs import generated
from sadik.api.http.endpoints import Route
from sadik.api.resp.commands.table import COMMANDS
from sadik.cli import main, node
from sadik.cli.sim import commands as sim
from tests.examples import BLOCK, run_page
from tests.system.conftest import needs

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"
PAGES = sorted([*ROOT.glob("*.md"), *DOCS.rglob("*.md"), *(ROOT / "benchmarks").glob("*.md")])
# Starting a demo takes longer than most examples. These pages leave its nodes running, and use different
# keys, so they share one demo.
PAGES_OF_ONE_DEMO = [
    DOCS / f"{name}.md" for name in ("buckets", "consistency", "http", "python", "transactions", "types")
]
EXAMPLE_RUNS = [
    PAGES_OF_ONE_DEMO,
    *([page] for page in PAGES if page not in PAGES_OF_ONE_DEMO and BLOCK.search(page.read_text())),
]
# Options of the third-party programs that the manual uses.
FOREIGN_OPTIONS = {
    *("--data-binary", "--path-as-is", "--raw", "--tls", "--cacert", "--cert", "--key"),  # curl, redis-cli
    *("--pipe", "--scan", "--bigkeys", "--memkeys", "--stat", "--latency", "--latency-dist", "--hotkeys"),
    *("--rdb", "--eval", "--threads", "--dbnum", "--csv", "--timeout", "--cluster"),
    *("--system", "--now", "--no-block", "--from-literal"),  # useradd, systemctl, kubectl
    *("--laws", "--exact", "--mutant", "--scenario", "--line", "--number", "--test"),  # tools in tests/
    *("--protocol", "--count", "--draw", "--list", "--exclude"),
    *("--sadik-seed", "--sadik-seeds"),  # pytest
    *("--force-reinstall", "--no-index", "--find-links"),  # pip
}


def name_of(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


def outside_fences(page: Path) -> str:
    """The text of a page without its code blocks."""
    return re.sub(r"^```.*?^```$", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)


@pytest.mark.deep
@needs("redis-cli")
@needs("curl")
@pytest.mark.parametrize("pages", EXAMPLE_RUNS, ids=lambda pages: "+".join(map(name_of, pages)))
def test_examples_produce_the_shown_output(pages, tmp_path):
    """The examples run in order, as a reader would type them."""
    joined = tmp_path / "pages.md"
    joined.write_text("\n".join(page.read_text() for page in pages))
    findings = run_page(joined, tmp_path)
    assert not findings, "\n".join(findings)


@cache
def anchors(page: Path) -> set[str]:
    """The link anchors of a page's headings."""
    titles = re.findall(r"^#+ (.+)$", outside_fences(page), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in titles}


def links(page: Path) -> list[tuple[Path, str]]:
    """The links of a page into the repository, each as a file and a heading, which may be empty."""
    targets = re.findall(r"\]\(([^)\s#:]*)(?:#([^)\s]*))?\)", outside_fences(page))
    return [((page.parent / path).resolve() if path else page, heading) for path, heading in targets]


def test_links_resolve():
    """Each link names a file and a heading that exist."""
    broken = [
        f"{name_of(page)}: {target.name}#{heading}"
        for page in PAGES
        for target, heading in links(page)
        if not target.exists() or (heading and heading not in anchors(target))
    ]
    assert not broken, "\n".join(broken)


def test_no_text_installs_sadik_from_pypi():
    """On PyPI that name belongs to another project."""
    optional = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    known = {requirement for part in optional.values() for requirement in part}
    for path in (*PAGES, *(ROOT / "sadik").rglob("*.py")):
        for given in re.findall(r"pip install (?:--?[\w-]+ )*'([^']+)'", path.read_text()):
            assert given in known or given.endswith(" @ git+URL"), f"{name_of(path)}: {given}"
        assert not re.search(r"pip install (--?[\w-]+ )*sadik", path.read_text()), name_of(path)


@needs("openssl")
def test_secrets_fit_into_urls():
    """Redis clients take the password in a URL, where a ``/`` would end the address."""
    text = "".join(page.read_text() for page in (*PAGES, *(DOCS / "deploy").iterdir()))
    commands = set(re.findall(r"head -c \d+ /dev/urandom \| \w+|openssl rand -\w+ \d+", text))
    assert len(commands) == 2
    for command in commands:
        secret = (
            subprocess.run(command, shell=True, check=True, stdout=subprocess.PIPE).stdout.decode().strip()
        )
        assert secret.isalnum(), command
        assert len(secret) >= 32


def test_every_page_is_in_an_index():
    """A reader reaches each page from the README, and passes only indexes on the way."""
    indexes, reached = [ROOT / "README.md"], set()
    while indexes:
        new = {target for target, _ in links(indexes.pop())} - reached
        reached |= new
        indexes += [target for target in new if target.name == "README.md"]
    assert [name_of(page) for page in DOCS.rglob("*.md") if page not in reached] == []


def test_the_manual_for_users_stays_short():
    """A newcomer can read the pages at the top of docs/ in an evening."""
    pages = list(DOCS.glob("*.md"))
    assert len(pages) <= 27
    assert sum(len(page.read_text().split()) for page in pages) <= 32_000


def test_the_study_guide_stays_short():
    """How Sadik itself is tested belongs in docs/inside."""
    assert sum(len(page.read_text().split()) for page in (DOCS / "study").glob("*.md")) <= 16_000


def test_readme_names_the_version():
    """The README says how mature the program is."""
    version, _, _ = sadik.__version__.rpartition(".")
    assert f"this is version {version}." in (ROOT / "README.md").read_text()


@pytest.mark.parametrize("name", generated.PAGES)
def test_generated_pages_are_current(name):
    """``make docs`` has run since the last change to their sources."""
    assert (DOCS / name).read_text() == generated.PAGES[name]()


def test_files_that_the_architecture_names_exist():
    """Each path in ARCHITECTURE.md leads to a file."""
    names = re.findall(r"`((?:\w+/)+\w+\.(?:py|pyx))`", (ROOT / "ARCHITECTURE.md").read_text())
    assert len(names) > 40
    assert [name for name in names if not ((ROOT / name).exists() or (ROOT / "sadik" / name).exists())] == []


def test_commands_and_options_exist():
    """The programs have each subcommand and option that the manual shows."""
    text = "".join(page.read_text() for page in PAGES if page.parent.name != "benchmarks")
    program = main.command()
    context = click.Context(program)
    every = {name: program.get_command(context, name) for name in program.list_commands(context)}
    groups = [command for command in every.values() if isinstance(command, click.Group)]
    known = set(every) | {f"sim {name}" for name in sim.sim.commands}
    typed = set(re.findall(r"^(?:\$ )?sadik (sim \w+|[a-z][a-z-]*)", text, re.MULTILINE))
    assert len(typed) >= 12
    assert typed <= known
    options = {
        option
        for program in (
            *(program, *every.values(), node.command()),
            *(command for group in groups for command in group.commands.values()),
        )
        for parameter in program.params
        if isinstance(parameter, click.Option)
        for option in (*parameter.opts, *parameter.secondary_opts)
    }
    named = set(re.findall(r"(?<![\w-])--[a-z][a-z-]+", text))
    assert named - FOREIGN_OPTIONS - {"--help"} <= options


def test_routes_of_the_http_page_exist():
    """Each path that the page names is the beginning of a route."""
    named = set(re.findall(r"/v1/([a-z-]+)", (DOCS / "http.md").read_text()))
    assert len(named) >= 7
    assert named <= {route.template.removeprefix("/v1/").partition("/")[0] for route in Route}


def test_the_table_of_commands_is_complete():
    """The table names exactly the commands that a node has."""
    section = (DOCS / "redis.md").read_text().partition("\n## Commands\n")[2].partition("\n### ")[0]
    table = re.findall(r"^\| [^|]+ \| (`.+) \|$", section, re.MULTILINE)
    assert set(re.findall(r"`([A-Z._-]+)`", "".join(table))) == {name.decode().upper() for name in COMMANDS}


@cache
def texts_of(path: Path) -> list[str]:
    """The string literals of a source file, with ``...`` for each placeholder."""
    found = []
    for item in ast.walk(ast.parse(path.read_text())):
        if isinstance(item, ast.JoinedStr):
            found.append(
                "".join(part.value if isinstance(part, ast.Constant) else "..." for part in item.values)
            )
        elif isinstance(item, ast.Constant) and isinstance(item.value, str):
            found.append(re.sub(r"%(\.\d)?[a-z]", "...", item.value))
    return found


def test_error_messages_of_the_troubleshooting_page_exist():
    """Operators search the tables of symptoms for what their logs and clients show."""
    sources = {path: path.read_text() for path in (ROOT / "sadik").rglob("*.py")}

    def is_in_a_string(part: str) -> bool:
        # Parsing is slow, so only the files that contain all the words are parsed.
        words = sorted(re.findall(r"\w+", part), key=len, reverse=True)
        paths = [path for path, source in sources.items() if all(word in source for word in words)]
        paths.sort(key=lambda path: part not in sources[path])
        return any(part in text for path in paths for text in texts_of(path))

    page = (DOCS / "troubleshooting.md").read_text()
    symptoms = re.findall(r"^\| `([^`]+)` \|", page, re.MULTILINE)
    assert len(symptoms) > 30
    parts = [part.strip() for symptom in symptoms for part in symptom.split("...")]
    assert [part for part in parts if part and not is_in_a_string(part)] == []


def test_python_client_page_matches_the_client():
    """The client has the options, classes and limits that its page names."""
    text = " ".join((DOCS / "python.md").read_text().split())
    parameters = {
        name
        for method in (sadik.client.Client, sadik.client.Client.get, sadik.client.Client.put)
        for name in inspect.signature(method).parameters
    }
    for option in ("bucket", "secret", "monotonic", "context", "r", "w", "pr", "pw", "ttl_ms", "timeout_ms"):
        assert option in parameters
        assert option in text
    limits = sadik.client.Limits()
    assert f"last {limits.session_keys_max:,} (`session_keys_max`)" in text
    assert f"at most {limits.connections_max} connections and {limits.in_flight_max} requests" in text
    assert f"after {limits.attempt_timeout_ms // 1000} s |" in text
    assert f"every {limits.refresh_interval_ms // 1000} s" in text
    for name in sadik.client.__all__:
        assert getattr(sadik.client, name)
    for name in ("Client", "SyncClient", "Reply", "StaleRead", "ManyFailed", "Limits"):
        assert f"`{name}" in text
