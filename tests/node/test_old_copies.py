"""One option says that a disk is an old copy, and all parts of the node obey it."""

from __future__ import annotations

import copy
import random
from dataclasses import replace

import pytest

from sadik.errors import WrongFormat
from tests.features.consistent.stories import at_rest, bucket_at, call, exact_cluster, until_served
from tests.node.cluster import cluster, run

YEAR_MS = 365 * 86_400_000


def set_options(one, name, **options):
    config = one.configs[name]
    one.configs[name] = replace(config, storage=replace(config.storage, **options))


async def old_copy_of(one, name):
    await one.stop(name)
    disk = copy.deepcopy(one.disks[name])
    await one.restart(name)
    return disk


@pytest.mark.parametrize("option", ["accept_old_copy", "accept_loss"])
def test_an_exact_counter_does_not_go_back_while_the_node_with_the_last_writes_is_down(option):
    async def story():
        async with exact_cluster(3, engine="log") as one:
            await call(one, "n1", "INCR", "counter")
            await at_rest(one)
            old = await old_copy_of(one, "n2")
            await at_rest(one)
            one.crash("n3")
            assert await until_served(one, "n1", "SET", "counter", 52) == b"+OK\r\n"
            one.crash("n1")
            one.crash("n2")
            set_options(one, "n2", **{option: True})
            await one.restart("n2", files=old, agreed=False)
            await one.restart("n3", agreed=False)
            await one.pass_s(8)
            assert (await call(one, "n3", "INCR", "counter")).startswith(b"-UNAVAILABLE")
            await one.restart("n1")
            assert await until_served(one, "n3", "INCR", "counter") == b":53\r\n"

    run(story())


def test_one_start_with_the_option_is_enough_whatever_follows():
    async def story():
        async with exact_cluster(3, engine="log") as one:
            incarnation = bucket_at(one, "n2").hard_state.incarnation
            await one.stop("n2")
            set_options(one, "n2", accept_old_copy=True)
            await one.open("n2")
            one.crash("n2").power_cut(random.Random(1), "none")
            set_options(one, "n2", accept_old_copy=False)
            node = await one.restart("n2")
            assert bucket_at(one, "n2").hard_state.incarnation != incarnation
            assert node.members.proofs.lost_ms

    run(story())


def test_the_node_counts_as_incomplete_until_it_has_the_later_writes():
    async def story():
        async with cluster(3, engine="log") as one:
            old = await old_copy_of(one, "n3")
            assert (await one.set("n1", b"later", b"v", w=3)).ok
            await one.stop("n3")
            set_options(one, "n3", accept_old_copy=True)
            node = await one.restart("n3", files=old)
            assert not node.exchange.is_complete
            assert (await node.listing.page(b"0", 0, 10)).keys == [b"later"]
            await one.wait_until(lambda: node.exchange.is_complete, "n3 has compared with all")
            assert one.holds("n3", b"later")

    run(story())


def test_the_option_also_lets_in_a_copy_that_is_older_than_the_horizon():
    async def story():
        async with cluster(3, engine="log") as one:
            await one.stop("n3")
            with pytest.raises(WrongFormat, match="was away for"):
                await one.open("n3", offset_ms=YEAR_MS)
            set_options(one, "n3", accept_old_copy=True)
            assert (await one.open("n3", offset_ms=YEAR_MS)).members.proofs.accepts_old_copy

    run(story())
