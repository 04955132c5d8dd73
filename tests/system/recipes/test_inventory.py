"""Every recipe of the operators' pages has a test, and that test has all of the recipe's commands."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.system.recipes.manual import Section, sections

PAGES = (
    *("operations.md", "moving-data.md", "sites.md", "security.md", "buckets.md", "install.md"),
    *("troubleshooting.md", "how-large.md", "backup.md"),
)
ELSEWHERE = {
    ("operations.md", "Before you stop a node"): "tests/system/test_can_stop.py",
    ("sites.md", "Try it on one machine"): "tests/system/test_cluster_demo.py",
    ("install.md", "pip"): "tests/test_packaging.py",
    ("install.md", "Wheels"): "tests/test_packaging.py",
    ("install.md", "Container"): "tests/test_deploy.py",
    ("install.md", "Kubernetes"): "tests/test_deploy.py",
}
"""Recipes that need more than a cluster of nodes, with the files that test them."""
CHANGES = re.compile(
    r"sadik (--node \S+ )?(join|leave|replace|weight|commit|remove|repair|plan -|moves --rate"
    r"|bucket (set|cancel|remove)|user (add|set|remove))(?! *--help)|--accept-"
)
"""Commands and options that change a cluster."""
SOURCE = "".join(path.read_text() for path in sorted(Path(__file__).parent.glob("*.py")))
TESTED = {
    Section(page, heading): name
    for name, page, heading in re.findall(r'^(\w+)(?:: Final)? = Section\("(.+)", "(.+)"\)', SOURCE, re.M)
}


def is_recipe(section: Section) -> bool:
    runs_a_program = any(
        re.match(r"(sudo |kubectl |podman |sadik)", command)
        for block in section.blocks
        for command, _ in block
    )
    return bool(section.steps or runs_a_program or any(map(CHANGES.match, section.spans)))


def test_every_recipe_has_a_test():
    recipes = [Section(page, heading) for page in PAGES for heading in sections(page)]
    known = {*TESTED, *(Section(*page_and_heading) for page_and_heading in ELSEWHERE)}
    assert known <= {*recipes}
    assert [section for section in recipes if is_recipe(section) and section not in known] == []
    assert len({*TESTED.values()}) == len(TESTED), "each section needs a name of its own"


@pytest.mark.parametrize(("section", "name"), TESTED.items(), ids=TESTED.values())
def test_the_test_and_the_page_have_the_same_commands(section, name):
    """This finds a changed recipe at once, even if its test is too slow for every run."""
    used = {section[prefix] for _, prefix in re.findall(rf"\b{name}\[([\"'])(.+?)\1\]", SOURCE)}
    assert used or re.search(rf"\b{name}\.(blocks|steps)", SOURCE)
    assert f"{name}.blocks" in SOURCE or not section.blocks
    used |= {command for block in section.blocks for command, _ in block}
    changes = [span for span in section.spans if span.startswith("sadik") and CHANGES.match(span)]
    assert [span for span in changes if not any(command.startswith(span) for command in used)] == []
