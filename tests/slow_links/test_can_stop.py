"""``/v1/can-stop`` reports whether waiting can help. The tests run complete nodes in virtual time."""

import asyncio

import pytest

from tests.slow_links.sites import at_distance

pytestmark = pytest.mark.deep


async def verdict(sites, name, query=""):
    answer = await sites.request(name, "GET", f"/v1/can-stop{query}")
    if answer.status == 200:
        return "yes"
    assert (answer.status, answer.document["code"], answer.document["outcome"]) == (
        503,
        "UNAVAILABLE",
        "refused",
    )
    return "never" if answer.document["permanent"] else "not yet"


async def isolate(sites, names, *, is_cut=True):
    sites.cut(names, [name for name in sites.names if name not in names], is_cut=is_cut)
    await asyncio.sleep(12)


@pytest.mark.parametrize(
    ("shape", "properties"),
    [({"nodes": 3}, {"w": 3}), ({"nodes": 5}, {"pw": 3}), ({"nodes": 3, "zones": 3}, {"w": "each"})],
)
def test_refusal_is_permanent_only_when_no_temporary_cause_remains(shape, properties):
    async def scenario(sites):
        await sites.set_bucket(**properties)
        await asyncio.sleep(4)
        assert await verdict(sites, "n1") == "never"
        await isolate(sites, ["n3"])
        assert await verdict(sites, "n1") == "not yet"
        await isolate(sites, ["n3"], is_cut=False)
        assert await verdict(sites, "n1") == "never"

    at_distance(1, scenario, **shape)


@pytest.mark.parametrize("nodes", [3, 5])
def test_stop_hooks_wait_until_all_running_nodes_are_terminating(nodes):
    async def hooks(sites, names):
        for name in names:
            await verdict(sites, name, "?terminating=1")
        await asyncio.sleep(3)
        return {await verdict(sites, name, "?terminating=1") for name in names}

    async def scenario(sites):
        gone, *running = sites.names
        await isolate(sites, [gone])
        assert await hooks(sites, running[1:]) == {"not yet"}
        assert await hooks(sites, running) == {"never"}
        await asyncio.sleep(20)
        assert await hooks(sites, running[1:]) == {"not yet"}, "an announcement expires"
        assert (await sites.request("n2", "GET", "/v1/can-stop?node=n3&terminating=1")).status == 400

    at_distance(1, scenario, nodes=nodes)
