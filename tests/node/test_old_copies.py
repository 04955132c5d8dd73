"""One option declares a disk to be an old copy, and all components of the node honor it."""

from __future__ import annotations

import copy
import random
from dataclasses import replace

import pytest

from sadik.errors import WrongFormat
from tests.features.consistent.harness import at_rest, bucket_at, call, strong_cluster, until_served
from tests.node.cluster import Cluster, run

YEAR_MS = 365 * 86_400_000


def set_options(cluster, name, **options):
    config = cluster.configs[name]
    cluster.configs[name] = replace(config, storage=replace(config.storage, **options))


async def old_copy_of(cluster, name):
    await cluster.stop(name)
    disk = copy.deepcopy(cluster.disks[name])
    await cluster.restart(name)
    return disk


@pytest.mark.parametrize("option", ["accept_old_copy", "accept_loss"])
def test_strongly_consistent_counter_never_regresses_on_an_old_copy(option):
    async def scenario():
        async with strong_cluster(3, engine="log") as cluster:
            await call(cluster, "n1", "INCR", "counter")
            await at_rest(cluster)
            old = await old_copy_of(cluster, "n2")
            await at_rest(cluster)
            cluster.crash("n3")
            assert await until_served(cluster, "n1", "SET", "counter", 52) == b"+OK\r\n"
            cluster.crash("n1")
            cluster.crash("n2")
            set_options(cluster, "n2", **{option: True})
            await cluster.restart("n2", files=old, agreed=False)
            await cluster.restart("n3", agreed=False)
            await cluster.pass_s(8)
            assert (await call(cluster, "n3", "INCR", "counter")).startswith(b"-UNAVAILABLE")
            await cluster.restart("n1")
            assert await until_served(cluster, "n3", "INCR", "counter") == b":53\r\n"

    run(scenario())


def test_one_start_with_the_option_takes_effect_even_if_a_power_cut_follows():
    async def scenario():
        async with strong_cluster(3, engine="log") as cluster:
            incarnation = bucket_at(cluster, "n2").hard_state.incarnation
            await cluster.stop("n2")
            set_options(cluster, "n2", accept_old_copy=True)
            await cluster.open("n2")
            cluster.crash("n2").power_cut(random.Random(1), "none")
            set_options(cluster, "n2", accept_old_copy=False)
            node = await cluster.restart("n2")
            assert bucket_at(cluster, "n2").hard_state.incarnation != incarnation
            assert node.members.proofs.lost_ms

    run(scenario())


def test_the_node_counts_as_incomplete_until_it_has_the_later_writes():
    async def scenario():
        async with Cluster(3, engine="log") as cluster:
            old = await old_copy_of(cluster, "n3")
            assert (await cluster.set("n1", b"later", b"v", w=3)).ok
            await cluster.stop("n3")
            set_options(cluster, "n3", accept_old_copy=True)
            node = await cluster.restart("n3", files=old)
            assert not node.anti_entropy.is_complete
            assert (await node.listing.page(b"0", 0, 10)).keys == [b"later"]
            await cluster.wait_until(lambda: node.anti_entropy.is_complete, "n3 has compared with all")
            assert cluster.holds("n3", b"later")

    run(scenario())


def test_option_also_admits_a_copy_that_is_older_than_the_horizon():
    async def scenario():
        async with Cluster(3, engine="log") as cluster:
            await cluster.stop("n3")
            with pytest.raises(WrongFormat, match="was away for"):
                await cluster.open("n3", offset_ms=YEAR_MS)
            set_options(cluster, "n3", accept_old_copy=True)
            assert (await cluster.open("n3", offset_ms=YEAR_MS)).members.proofs.accepts_old_copy

    run(scenario())
