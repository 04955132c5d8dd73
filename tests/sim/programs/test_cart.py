"""The shopping cart of the manual, under random faults and changes of the membership."""

from __future__ import annotations

import asyncio
import os
import random
import re
import shlex
import subprocess
import sys
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from docs.cart import cart
from sadik.errors import Unavailable
from sadik.node.embedded import form_cluster
from sadik.sim.programs import simulate
from sadik.study.histories.accesses import read_run
from sadik.study.timeline import data_of
from tests.sim.programs.clusters import Nodes

SITES = ["ams", "nyc", "sfo"]


async def retry(call):
    """Repeat an idempotent call until the faults let it succeed."""
    while True:
        try:
            return await call()
        except Unavailable:
            await asyncio.sleep(0.5)


async def changing_cluster(world):
    """Customers shop while one node joins and another is removed. The seed chooses sizes and sites."""
    kept, removed, sites = set(), set(), SITES[: random.randint(1, 3)]
    async with Nodes() as nodes:
        names = "abcd"[: random.randint(3, 4)]
        cluster = await nodes.form(names, random.choices(sites, k=len(names)), on_disk=True)
        leaving = random.choice(cluster)
        cluster.append(new := await nodes.open("new", cluster[0], zone=random.choice(sites), data="new"))
        staying = [node for node in cluster if node is not leaving]

        async def operate():
            await asyncio.sleep(2 * random.random())
            await retry(lambda: random.choice(cluster).add_nodes(new))
            await retry(lambda: random.choice(staying).remove_nodes(leaving))
            await leaving.stop()

        async def shop(node):
            for visit in count():
                await cart.shop(cart.Cart(node), f"{node.id}{visit}-", kept, removed)
                if operator.done():
                    return

        async with world.random_faults():
            operator = asyncio.ensure_future(operate())
            await asyncio.gather(operator, *map(shop, random.sample(cluster, 3)))
        await form_cluster(staying)
        # Sloppy quorums do not intersect, so the writes that fallbacks hold must first reach the primaries.
        while any(node.hints.waiting for node in staying):  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        items = await cart.Cart(random.choice(staying)).items()
        assert kept <= items, f"lost: {sorted(kept - items)}"
        assert not removed & items, f"back: {sorted(removed & items)}"
        assert {member.name for member in new.list_members() if member.in_layout} == {
            node.id for node in staying
        }


@pytest.mark.deep
@pytest.mark.sadik_seeds(5)
def test_the_cart_is_right_while_nodes_join_and_leave(sadik_simulate):
    sadik_simulate(changing_cluster)


def test_union_merge_resurrects_removed_items_and_the_timeline_shows_the_run(tmp_path):
    assert len(Path(cart.__file__).read_text().splitlines()) < 80
    with pytest.raises(AssertionError, match="removed items are back"):
        simulate(partial(cart.story, kind=cart.UnionCart), record=tmp_path / "run.jsonl")
    page = data_of(read_run((tmp_path / "run.jsonl").read_text()))
    assert page["sites"] == {"a": "ams", "b": "ams", "c": "nyc"}
    assert page["faults"]
    assert all(page["keys"][0][part] for part in ("requests", "messages", "holdings"))


FAILING_TEST = """
import pytest
from docs.cart import cart

@pytest.mark.sadik_seeds(2)
def test_cart(sadik_simulate, sadik_seed):
    async def story(world):
        if sadik_seed == 2:
            await cart.story(world)
            raise AssertionError("planted")

    sadik_simulate(story)
"""


@pytest.mark.deep
def test_the_printed_command_replays_a_failure_with_the_same_history(tmp_path):
    (tmp_path / "test_mine.py").write_text(FAILING_TEST)

    def run(*words, hash_seed):
        environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[3]), "PYTHONHASHSEED": hash_seed}
        command = [sys.executable, "-m", *words, f"--basetemp=tmp{hash_seed}", "-p", "sadik.pytest_plugin"]
        environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
        output = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True).stdout
        return output, Path(re.search(r"timeline: sadik sim view (.*)", output)[1]).read_bytes()

    output, history = run("pytest", hash_seed="1")
    assert "1 failed, 1 passed" in output
    output, replayed = run(*shlex.split(re.search(r"replay: (.*)", output)[1]), hash_seed="2")
    assert re.search(r"= 1 failed(?!, 1 passed)", output)
    assert replayed == history
