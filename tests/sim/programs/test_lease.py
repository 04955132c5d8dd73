"""The lease of the manual: random faults break it, the failure shrinks, and the timeline shows it."""

from __future__ import annotations

import asyncio
import re
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from docs.lease import lease
from sadik.sim.programs import simulate
from sadik.study.histories.accesses import read_run
from sadik.study.timeline import data_of, page_of
from tests.system.browser import Browser, program


def first_failure(story, **options):
    for seed in range(1, 6):
        try:
            simulate(story, seed=seed, **options)
        except AssertionError as error:
            return seed, error
    raise AssertionError("five seeds have passed")


def test_the_lease_is_short_and_safe_without_faults():
    assert len(Path(lease.__file__).read_text().splitlines()) < 60
    simulate(lease.story, only_faults=[])


@pytest.mark.parametrize("kind", ["pause", "clock"])
def test_each_kind_of_fault_breaks_the_lease_and_shrinks_to_one(kind):
    story = partial(lease.story, faults=[kind])
    seed, error = first_failure(story, shrink=True)
    assert [fault.kind for fault in error.sadik_history.faults] == [kind]
    label = re.search(r"only_faults=\['(\w+)'\]", "\n".join(error.__notes__))[1]
    with pytest.raises(AssertionError, match="was still working") as replayed:
        simulate(story, seed=seed, only_faults=[label])
    assert replayed.value.sadik_history == error.sadik_history


def test_a_failure_that_needs_two_faults_keeps_both():
    async def story(world):
        for name in "ab":
            world.start(name, asyncio.Event().wait)
        for _ in range(2):
            async with world.random_faults(every_s=0.5, lasting_s=0.5):
                await asyncio.sleep(10)
        assert not {"split", "crash"} <= {fault.kind for fault in world.history.faults}

    _, error = first_failure(story, shrink=True)
    assert re.search(r"shrunk from \d\d random faults to only_faults=\[[^,]+, [^,]+\]", error.__notes__[0])


def test_a_story_that_keeps_state_is_not_shrunk():
    async def story(world):
        world.start("a", asyncio.Event().wait)
        async with world.random_faults():
            await asyncio.sleep(30)
        runs.append(world)
        assert len(runs) > 1

    runs = []
    assert "a second run ended differently" in first_failure(story, shrink=True)[1].__notes__[0]


@pytest.mark.deep
def test_the_example_prints_the_failure_of_the_manual(tmp_path):
    page = (Path(lease.__file__).parents[1] / "study" / "programs.md").read_text()
    documented = re.search(r"lease\.py\n(.*?)```", page, re.DOTALL)[1]
    ran = subprocess.run([sys.executable, lease.__file__], cwd=tmp_path, capture_output=True, text=True)

    def without_numbers(text):
        return re.sub(r"[-+]?[\d.]+|first|second", "#", text)

    assert without_numbers(ran.stdout) == without_numbers(documented)
    assert read_run((tmp_path / "lease.jsonl").read_text()).setup.failure.startswith("AssertionError")


async def ordering(world):
    """A program without nodes, which fails at 3 s."""

    async def take(reader, writer):
        writer.write(b"<b>taken</b> " + await reader.readline())
        writer.close()

    async def shop():
        await (await asyncio.start_server(take, port=80)).serve_forever()

    world.start("shop", shop, site="ams")
    await asyncio.sleep(1)
    reader, writer = await asyncio.open_connection("shop", 80)
    writer.write(b"milk\n")
    await reader.readline()
    writer.close()
    await asyncio.sleep(3 - world.now_s)
    raise AssertionError("no <i>bread</i>")


def test_the_timeline_has_the_clock_the_failure_and_the_messages_of_the_program():
    data = data_of(first_failure(ordering)[1].sadik_history)
    assert data["failure"] == [3000, "AssertionError: no <i>bread</i>"]
    assert data["nodes"] == data["programs"] == ["shop", "story"]
    assert [(round(sent, -1), *rest) for sent, _, *rest in data["program_messages"]] == [
        (1080, "story", "shop", "milk"),
        (1120, "shop", "story", "<b>taken</b> milk"),
    ]


@pytest.mark.deep
@pytest.mark.skipif(program() is None, reason="needs Chromium")
def test_a_browser_opens_the_timeline_at_the_failure(tmp_path):
    (tmp_path / "run.html").write_text(page_of(first_failure(ordering)[1].sadik_history))
    with Browser(tmp_path) as browser:
        browser.open((tmp_path / "run.html").as_uri())
        browser.wait("!!document.querySelector('output')?.textContent")
        assert browser.text("#failure") == "Failed after 3.000 s with AssertionError: no <i>bread</i>"
        assert browser.text("output") == "3.000000 s"
        drawn = browser.run(
            "(() => { const all = []; pen.fillText = (one) => all.push(one); draw(); return all })()"
        )
        assert {"failure", "milk", "<b>taken</b> milk", "shop", "story"} <= set(drawn)
        assert browser.complaints == []
