"""Sites that are 80 ms apart: updates stay ordered within a site or at a home, despite faults."""

from __future__ import annotations

import asyncio
import random
from dataclasses import replace
from itertools import product

import pytest

from tests.commands.nodes import OK
from tests.slow_links.sites import at_distance
from tests.slow_links.zones import KEYS, LOCAL, Counting, across, copies

pytestmark = pytest.mark.deep


async def findings(sites, name="n1"):
    problems = (await sites.request(name, "GET", "/v1/overview")).document["troubles"]
    return " ".join(f"{problem['text']}. {problem['advice']}." for problem in problems)


@pytest.mark.parametrize(("nodes", "zones", "n"), [(6, 2, copies(2)), (6, 3, 3)])
def test_a_node_without_a_replica_reads_its_own_writes_and_shares_a_queue_with_its_site(nodes, zones, n):
    async def scenario(sites):
        await sites.set_bucket(n=n, **LOCAL)
        clients = [await sites.connect(name) for name in sites.at("z1")]

        async def work(client, number):
            jobs = []
            for key in KEYS:
                assert (
                    await client("INCR", f"{number}{key}"),
                    await client("EXPIRE", f"{number}{key}", "9"),
                ) == (1, 1)
                await client("HSET", f"h{number}{key}", "milk", "2")
                assert await client("HGETALL", f"h{number}{key}") == ["milk", "2"]
                while job := await client("LPOP", key):
                    jobs.append((key, job))
            return jobs

        for key in KEYS:
            await clients[0]("RPUSH", key, *"abcde")
        found, round_trips = await sites.counted(asyncio.gather(*map(work, clients, range(3), strict=False)))
        jobs = [job for some in found for job in some]
        assert len(jobs) == len(set(jobs)) == 5 * len(KEYS)
        assert round_trips < 2

    across(scenario, nodes, zones)


@pytest.mark.parametrize("fault", ["kill", "pause"])
@pytest.mark.parametrize(
    ("size", "count", "is_cut"), [(2, 2, False), (3, 2, False), (3, 3, False), (3, 3, True)]
)
def test_a_site_keeps_one_order_while_one_of_its_nodes_fails_and_returns(fault, size, count, is_cut):
    """The cut-off site has no majority of the cluster."""

    async def scenario(sites):
        await sites.set_bucket(n=copies(count), **LOCAL)
        victim, *others = sites.at("z0")
        node = sites.cluster.nodes[victim]
        assert (await sites.request(victim, "GET", "/v1/can-stop")).status == 200
        if is_cut:
            sites.cut(sites.at("z0"), sites.at("z1"))
            await asyncio.sleep(3)
        async with Counting(sites, others * 2) as counting:
            getattr(node, fault)()
            await asyncio.sleep(3)
            assert (await sites.request(others[0], "GET", "/ready")).status == 200
            assert (await sites.request(others[0], "GET", "/v1/can-stop")).status != 200
            (node.start if fault == "kill" else node.resume)()
            await asyncio.sleep(5)
        # Only the requests in flight fail.
        assert len(counting.errors) <= len(counting.names), counting.errors
        assert all("may have been applied" in text for text in counting.errors)
        assert counting.slowest_s < (0.2 if count == 3 else 0.6)
        assert not node.node.batches.routes.site_routes.inputs.demoted

    across(scenario, 2 * size)


def test_the_witness_is_in_the_nearest_site():
    async def scenario(sites):
        nodes = sites.cluster.nodes
        for near in sites.at("z0"):
            for other in sites.at("z2"):
                for ends in ((near, other), (other, near)):
                    sites.cluster.network.path(*(nodes[name].host for name in ends)).draw_s = lambda: 0.004
        await sites.set_bucket(n=copies(2, 3), **LOCAL)
        await asyncio.sleep(60)
        first, second = sites.at("z0")
        nodes[first].kill()
        await asyncio.sleep(1)
        client = await sites.connect(second)
        assert [await sites.counted(client("SET", key, "v")) for key in KEYS] == [(OK, 0.1)] * len(KEYS)

    across(scenario, 6, 3)


def test_a_broken_link_between_two_sites_changes_no_local_coordinator():
    async def scenario(sites):
        await sites.set_bucket(n=copies(2, 3), **LOCAL)
        node = sites.cluster.nodes["n1"].node
        before = [node.routing.route(b"0", key.encode()) for key in KEYS]
        async with Counting(sites, sites.at("z0")) as counting:
            sites.cut(sites.at("z0"), sites.at("z1"))
            await asyncio.sleep(5)
            assert node.batches.routes.inputs.demoted
            assert [node.routing.route(b"0", key.encode()) for key in KEYS] == before
            sites.cut(sites.at("z0"), sites.at("z1"), is_cut=False)
            await asyncio.sleep(5)
        assert (counting.errors, counting.slowest_s < 0.02) == ([], True)

    across(scenario, 6, 3)


def test_default_quorums_count_no_fallback_while_most_primaries_are_up():
    async def scenario(sites):
        for name in sites.at("z2"):
            sites.cluster.nodes[name].kill()
        await asyncio.sleep(3)
        writer, reader = await sites.connect("n1"), await sites.connect("n2")
        for key in KEYS:
            assert await sites.counted(writer("SET", key, "new")) == (OK, 1)
            assert await reader("GET", key) == "new"

    across(scenario, 6, 3)


def test_a_cut_off_site_of_one_node_is_ready_and_serves_after_a_restart():
    async def scenario(sites):
        await sites.set_bucket(n={"z0": 2, "z1": 1}, **LOCAL)
        await (await sites.connect("n2"))("SET", "cart", "milk")
        sites.cut(["n2"], ["n1", "n3"])
        await asyncio.sleep(3)
        assert (await sites.request("n2", "GET", "/ready")).status == 200
        node = sites.cluster.nodes["n2"]
        node.kill()
        node.start()
        await asyncio.sleep(3)
        assert await (await sites.connect("n2"))("GET", "cart") == "milk"

    across(scenario, 3)


def test_a_planned_change_of_home_keeps_one_order_among_all_sites():
    async def scenario(sites):
        await sites.set_bucket(n=copies(2), home="z0", **LOCAL)
        async with Counting(sites, sites.names) as counting:
            await sites.set_bucket(home="z1")
        assert counting.errors == []
        for name, round_trips in (("n1", 1), ("n2", 0)):
            assert (await sites.counted((await sites.connect(name))("GET", KEYS[0])))[1] == round_trips

    across(scenario, 4)


@pytest.mark.parametrize("round_trip_ms", [1, 80])
def test_a_bucket_with_keys_gets_other_replicas_and_a_home_in_one_change(round_trip_ms):
    """The rebalancing interrupts the anti-entropy that the new home needs."""

    async def scenario(sites):
        await (await sites.connect("n1"))("MSET", *KEYS)
        await sites.set_bucket(n={"z0": 2, "z1": 2}, home="z0", **LOCAL)
        assert await (await sites.connect("n3"))("MGET", *KEYS[::2]) == KEYS[1::2]

    at_distance(round_trip_ms, scenario, nodes=6, zones=3)


def test_change_that_fails_after_committing_its_new_n_reports_the_new_n():
    async def scenario(sites):
        await (await sites.connect("n1"))("MSET", *KEYS)
        sites.cluster.nodes["n1"].node.anti_entropy.compare_with_live = lambda timeout_ms: asyncio.sleep(
            0, False
        )
        change = b'{"n": {"z0": 2, "z1": 2}, "w": "local", "home": "z0"}'
        problem = (await sites.request("n1", "PATCH", "/v1/buckets/0", change)).document
        assert (problem["outcome"], "n has changed to z0=2,z1=2" in problem["detail"]) == ("unknown", True)

    across(scenario, 4)


def test_the_next_site_takes_over_a_lost_home_and_gives_it_back():
    async def scenario(sites):
        await sites.set_bucket(n=copies(2), home="z0", **LOCAL)
        client, home = await sites.connect("n2"), [sites.cluster.nodes[name] for name in sites.at("z0")]
        assert await sites.counted(client("INCR", "ids")) == (1, 1)
        await sites.rest()
        for node in home:
            node.kill()
        await asyncio.sleep(3)
        assert await sites.counted(client("INCR", "ids")) == (2, 0)
        for node in home:
            node.start()
        await asyncio.sleep(5)
        assert await sites.counted(client("INCR", "ids")) == (3, 1)

    across(scenario, 4)


def test_the_leader_of_a_strongly_consistent_bucket_is_at_its_home():
    async def scenario(sites):
        await sites.set_bucket(n={"z0": 2, "z1": 1}, consistent=True, home="z0")
        for name, round_trips in (("n1", 0), ("n3", 0), ("n2", 1)):
            client = await sites.connect(name)
            assert {(await sites.counted(client("INCR", key)))[1] for key in KEYS} == {round_trips}

    across(scenario, 4)


@pytest.mark.parametrize(
    ("properties", "error"),
    [
        ('{"home": "z7"}', "unknown zone 'z7'; known zones: z0, z1"),
        ('{"home": "z0,z1"}', "home must be the name of one site"),
        ('{"home": "z1", "n": {"z0": 2}}', "home=z1 needs a replica there, but n is z0=2"),
    ],
)
def test_a_home_without_replicas_is_refused(properties, error):
    async def scenario(sites):
        assert error in (await (await sites.connect("n1"))("SADIK.BUCKET", "SET", properties)).text

    across(scenario, 3)


def test_cluster_clients_stay_in_their_site_or_go_to_the_home():
    async def scenario(sites):
        async def hosts(name):
            return {
                slot_range[2][0]
                for slot_range in await (await sites.connect(name, as_cluster=True))("CLUSTER", "SLOTS")
            }

        here, there = ({sites.cluster.nodes[name].host for name in sites.at(site)} for site in ("z0", "z1"))
        await sites.set_bucket(n=copies(2), **LOCAL)
        assert (await hosts("n1"), await hosts("n2")) == (here, there)
        await sites.set_bucket(home="z1")
        assert await hosts("n1") == there

    across(scenario, 4)


def test_a_dead_node_of_another_site_does_not_stall_a_join():
    async def scenario(sites):
        await sites.set_bucket(n={"z0": 2, "z1": 3}, **LOCAL)
        await (await sites.connect("n1"))("MSET", *KEYS)
        sites.cluster.nodes["n6"].kill()
        await asyncio.sleep(3)
        order = b'{"action": "weight", "node": "n1", "capacity": 300}'
        version = (await sites.request("n1", "POST", "/v1/layout/stage", order)).document["version"]
        await sites.request("n1", "POST", "/v1/layout/commit", b'{"version": %d}' % version)
        await asyncio.sleep(20)
        layout = sites.cluster.nodes["n1"].node.members.view.layout
        assert (layout.version, layout.is_settled) == (version, True)

    across(scenario, 6)


def test_a_node_without_its_disk_is_refilled_within_its_site():
    async def scenario(sites):
        await sites.set_bucket(n=copies(2), **LOCAL)
        client, rng, nodes = await sites.connect("n1"), random.Random(1), sites.cluster.nodes
        for number in range(200):
            await client("SET", str(number), rng.randbytes(5000))
        await sites.rest()
        cross_site_paths = [
            sites.cluster.network.path(nodes[name].host, nodes["n4"].host) for name in sites.at("z0")
        ]
        before = sum(path.sent_bytes for path in cross_site_paths)
        nodes["n4"].kill()
        nodes["n4"].adopt_disk(type(nodes["n4"].disk)())
        nodes["n4"].start()
        await sites.until(
            lambda: nodes["n4"].up and nodes["n4"].node.anti_entropy.is_complete, "the refill ends"
        )
        assert nodes["n4"].node.engine.statistics().keys >= 200
        assert sum(path.sent_bytes for path in cross_site_paths) - before < 100_000

    across(scenario, 4)


def test_a_new_site_gets_each_byte_across_the_link_once():
    async def scenario(sites):
        await sites.set_bucket(n={"z0": 2}, **LOCAL)
        client, rng, nodes = await sites.connect("n1"), random.Random(1), sites.cluster.nodes
        for number in range(200):
            await client("SET", str(number), rng.randbytes(10_000))
        ends = product(sites.at("z0"), sites.at("z1"))
        cross_site_paths = [
            sites.cluster.network.path(nodes[source].host, nodes[target].host) for source, target in ends
        ]
        before = sum(path.sent_bytes for path in cross_site_paths)
        await sites.set_bucket(n=copies(2))
        assert [nodes[name].node.engine.statistics().keys for name in sites.at("z1")] == [200, 200]
        assert sum(path.sent_bytes for path in cross_site_paths) - before < 1.1 * 200 * 10_000

    across(scenario, 4)


async def commit_leave(sites, name):
    change = b'{"action": "leave", "node": "%s"}' % name.encode()
    version = (await sites.request("n1", "POST", "/v1/layout/stage", change)).document["version"]
    assert (
        await sites.request("n1", "POST", "/v1/layout/commit", b'{"version": %d}' % version)
    ).status == 200
    await asyncio.sleep(10)


def test_a_retired_site_that_is_switched_off_is_no_outage():
    async def scenario(sites):
        await (await sites.connect("n1"))("SET", "cart", "milk")
        await commit_leave(sites, "n2")
        sites.cluster.nodes["n2"].kill()
        await asyncio.sleep(5)
        text = await findings(sites)
        assert ("Site z1" in text, "Run `sadik remove n2`" in text) == (False, True)
        assert (await sites.request("n1", "POST", "/v1/members/remove", b'{"node": "n2"}')).status == 200
        await sites.set_bucket(together=True)
        assert "n2" not in await findings(sites)

    across(scenario, 3)


def test_a_rebalancing_of_a_strongly_consistent_bucket_names_the_dead_node_that_it_waits_for():
    async def scenario(sites):
        await sites.set_bucket(consistent=True)
        sites.cluster.nodes["n4"].kill()
        await asyncio.sleep(3)
        await commit_leave(sites, "n2")
        assert "blocked: node n4 is down, and does not have all of its data yet" in await findings(sites)

    across(scenario, 4, 0)


def test_the_doctor_names_a_cut_off_site_and_its_backlog():
    async def scenario(sites):
        await sites.set_bucket(n=copies(2), **LOCAL)
        sites.cut(sites.at("z0"), sites.at("z1"))
        await asyncio.sleep(3)
        await (await sites.connect("n1"))("SET", "cart", "milk")
        await asyncio.sleep(40)
        text = await findings(sites)
        assert "Site z1 is unreachable: n2 and n4 are down or cut off" in text
        assert "from site z0 to z1 lags by 40s, with a backlog of 2 writes" in text
        assert "sadik replace" not in text
        sites.cut(sites.at("z0"), sites.at("z1"), is_cut=False)
        await asyncio.sleep(10)
        shown = (await sites.request("n1", "GET", "/v1/overview")).document["sites"]
        assert shown[0]["backlog"] == {"z1": {"writes": 0, "lag_ms": 0}}

    across(scenario, 4)


def test_the_doctor_names_a_zone_that_the_layout_lacks():
    async def scenario(sites):
        node = sites.cluster.nodes["n2"]
        node.kill()
        node.config = replace(node.config, zone="fra")
        node.start()
        await asyncio.sleep(3)
        assert "Node n2 runs with --zone fra, but the layout has it in zone default" in await findings(sites)

    at_distance(2, scenario)


def test_a_thin_link_catches_up_with_a_value_that_takes_longer_than_the_peer_timeout():
    async def scenario(sites):
        await sites.set_bucket(**LOCAL)
        local, remote = (sites.cluster.nodes[name] for name in sites.names)
        remote.kill()
        await asyncio.sleep(3)
        assert await (await sites.connect("n1"))("SET", "report", random.Random(1).randbytes(60_000)) == OK
        path = sites.cluster.network.path(local.host, remote.host)
        path.conditions, before = replace(path.conditions, bytes_per_s=10_000), path.sent_bytes
        remote.start()
        await asyncio.sleep(15)
        assert (remote.node.engine.statistics().keys, local.node.hints.statistics().present) == (1, 0)
        assert path.sent_bytes - before < 100_000

    across(scenario, 2)


@pytest.mark.parametrize(
    ("writes", "read", "shown"),
    [
        (["HSET session user ann"], "HGETALL", ["user", "ann"]),
        (["INCRBY session 3"], "GET", "3"),
        (["SET session 10", "INCRBY session 3"], "GET", "13"),
        (["SET session 10 EX 3", "INCRBY session 3"], "GET", "13"),
        (["SET session ann"], "GET", "ann"),
    ],
)
def test_sessions_that_a_cut_off_site_renews_outlive_their_expiry_at_the_other_sites(writes, read, shown):
    async def scenario(sites):
        await sites.set_bucket(n=copies(2, 3), **LOCAL)
        client, others = await sites.connect("n1"), sites.at("z1") + sites.at("z2")
        for write in writes:
            await client(*write.split())
        for second in range(30):
            assert await client("EXPIRE", "session", "3") == 1, second
            await asyncio.sleep(1)
            if second in (0, 20):
                sites.cut(sites.at("z0"), others, is_cut=not second)
            if second == 0:
                assert await (await sites.connect("n2"))("EXPIRE", "session", "3") == 1
        assert await (await sites.connect("n2"))(read, "session") == shown

    across(scenario, 6, 3)


def test_a_cut_off_site_announces_the_expiry_of_its_own_keys():
    async def scenario(sites):
        await sites.set_bucket(n=copies(2, 3), **LOCAL)
        client, subscriber = await sites.connect("n1"), await sites.connect("n4")
        await client("CONFIG", "SET", "notify-keyspace-events", "Ex")
        await subscriber("SUBSCRIBE", "__keyevent@0__:expired")
        sites.cut(sites.at("z0"), sites.at("z1") + sites.at("z2"))
        await asyncio.sleep(3)
        await client("SET", "lock", "1", "PX", "100")
        assert (await asyncio.wait_for(subscriber.take(), 5))[-1] == "lock"

    across(scenario, 6, 3)


def test_expired_events_of_the_home_reach_a_subscriber_behind_a_broken_link():
    async def scenario(sites):
        await sites.set_bucket(home="z1", **LOCAL)
        client, subscriber = await sites.connect("n3"), await sites.connect("n1")
        await client("CONFIG", "SET", "notify-keyspace-events", "Ex")
        await subscriber("SUBSCRIBE", "__keyevent@0__:expired")
        for key in KEYS:
            await client("SET", key, "1", "PX", "5000")
        sites.cut(["n2"], ["n1", "n4"])
        await asyncio.sleep(10)
        sites.cut(["n2"], ["n1", "n4"], is_cut=False)
        events = [await asyncio.wait_for(subscriber.take(), 40) for _ in KEYS]
        assert {event[-1] for event in events} == set(KEYS)

    across(scenario, 4)


def test_each_quorum_counts_no_fallback_for_a_primary_that_still_serves_its_site():
    async def scenario(sites):
        await sites.set_bucket(r="local", w="each")
        sites.cut(sites.at("z0") + sites.at("z1"), ["n6"])
        await asyncio.sleep(5)
        writer, reader, refused = await sites.connect("n1"), await sites.connect("n6"), 0
        for key in KEYS:
            if (reply := await writer("SET", key, "new")) == OK:
                assert await reader("GET", key) == "new"
            else:
                refused += "0 of 1 replicas in site z2 can be reached; nothing was done" in reply.text
        assert 0 < refused < len(KEYS)

    across(scenario, 6, 3)


@pytest.mark.parametrize(
    ("write", "update", "read", "result"),
    [
        ("SET k v", "DEL k", "GET k", None),
        ("SET k v EX 100", "PERSIST k", "TTL k", -1),
        ("SET other v", "SETNX k v", "GET k", "v"),
        ("SADD k a b", "DEL k", "SCARD k", 0),
        ("SADD k a b", "SREM k a", "SMEMBERS k", ["b"]),
        ("ZADD k 1 a 2 b", "ZREMRANGEBYSCORE k 1 1", "ZRANGE k 0 -1", ["b"]),
    ],
)
@pytest.mark.parametrize(
    "quorums", [{"r": "local", "w": "each"}, {"r": 1, "w": "each"}, {"r": 1, "w": 2}], ids=str
)
def test_an_update_without_effect_completes_the_write_that_it_has_seen(quorums, write, update, read, result):
    async def scenario(sites):
        await sites.set_bucket(**quorums)
        local, remote = sites.names[:: -1 if sites.cluster.nodes["n1"].node.routing.route(b"0", b"k") else 1]
        first, second, reader = [await sites.connect(name) for name in (local, local, remote)]
        await first(*write.split())
        first.send(update.split())
        await asyncio.sleep(0.005)
        assert await sites.counted(second(*update.split())) == (0, 1)
        assert await reader(*read.split()) == result
        assert await first.take() == 1
        # Without the other site, a repetition must not turn an unknown outcome into a success.
        await first("DEL", "k")
        await first(*write.split())
        sites.cut([local], [remote])
        assert "may have been applied" in (await first(*update.split())).text
        await asyncio.sleep(5)
        assert "nothing was done" in (await second(*update.split())).text

    across(scenario, 2)


def test_a_delete_does_not_succeed_on_a_failed_delete_of_the_same_commit():
    async def scenario(sites):
        node = sites.cluster.nodes["n1"].node.routing.route(b"0", b"k") or "n1"
        client = await sites.connect(node)
        await client("SET", "k", "v")
        client.send(["GETDEL", "k"])
        client.send(["GETDEL", "k"])
        await sites.rest(1.25)
        sites.cut([node], [name for name in sites.names if name != node])
        for _ in range(2):
            assert "may have been applied" in (await client.take()).text

    across(scenario, 3, 3)


def test_move_command_relayed_to_the_home_emits_its_events_once():
    async def scenario(sites):
        for bucket in "01":
            await sites.set_bucket(bucket, n=copies(1), home="z0", **LOCAL)
        client, subscriber = await sites.connect("n2"), await sites.connect("n2")
        await client("CONFIG", "SET", "notify-keyspace-events", "Kg")
        await subscriber("PSUBSCRIBE", "__keyspace@*")
        await client("RPUSH", "k", "a", "b")
        assert [await client("MOVE", "k", "1") for _ in range(2)] == [1, 0]
        await client("SELECT", "1")
        assert await client("LRANGE", "k", "0", "-1") == ["a", "b"]
        await client("DEL", "k")
        assert [(await subscriber.take())[-1] for _ in range(3)] == ["move_from", "move_to", "del"]

    across(scenario, 2)


def test_a_repair_compares_all_partitions_right_after_a_flush():
    async def scenario(sites):
        client = await sites.connect("n1")
        for _ in range(3):
            await client("MSET", *map(str, range(1200)))
            await client("FLUSHDB")
            repair = await sites.request("n1", "POST", "/v1/repair", b"{}")
            while repair.document["running"]:
                await sites.rest()
                repair = await sites.request("n1", "GET", "/v1/repair")
            assert (repair.document["partitions_unbuilt"], repair.document["errors"]) == (0, [])

    across(scenario, 2)


def test_an_increment_is_relayed_whole_by_a_node_that_reaches_w_replicas_but_not_r():
    async def scenario(sites):
        await sites.set_bucket(n=copies(2, 3), w=3)
        sites.cut(["n5"], ["n1", "n3", "n4"])
        await asyncio.sleep(8)
        async with Counting(sites, ["n5", "n5", "n2"]) as clients:
            await asyncio.sleep(4)
        assert not clients.errors

    across(scenario, 6, 3)


def test_two_nodes_of_a_site_that_are_three_hops_apart_do_not_keep_demoting_each_other():
    async def scenario(sites):
        await sites.set_bucket(n=copies(2), **LOCAL)
        batches, links = sites.cluster.nodes["n1"].node.batches, [(["n1"], ["n2", "n3"]), (["n3"], ["n4"])]
        for ends in links:
            sites.cut(*ends)
        await asyncio.sleep(8)
        epochs = batches.routes.site_routes.epochs
        await asyncio.sleep(8)
        assert batches.routes.site_routes.epochs == epochs
        for ends in links:
            sites.cut(*ends, is_cut=False)
        await asyncio.sleep(15)
        assert not batches.routes.site_routes.inputs.demoted

    across(scenario, 4)


@pytest.mark.parametrize("node", ["n2", "n3"])
def test_a_change_of_home_is_refused_while_broken_links_keep_writes_from_the_new_home(node):
    async def scenario(sites):
        await sites.set_bucket(n=copies(1, 3), home="z0", **LOCAL)
        sites.cut(["n1"], ["n2"])
        await asyncio.sleep(5)
        assert await (await sites.connect("n1"))("SET", "job", "1") == OK
        response = await sites.request(node, "PATCH", "/v1/buckets/0", b'{"home": "z1"}')
        assert (response.status, response.document["outcome"]) == (503, "refused")
        assert "node n1" in response.document["detail"]
        # A dead home does not block the change.
        sites.cluster.nodes["n1"].kill()
        await asyncio.sleep(3)
        assert (await sites.request(node, "PATCH", "/v1/buckets/0", b'{"home": "z1"}')).status == 200

    across(scenario, 3, 3)


def test_a_change_of_home_does_not_undo_a_conversion_that_overtakes_it():
    async def scenario(sites):
        await sites.set_bucket(n=copies(1), home="z0", **LOCAL)
        client, exchange = await sites.connect("n1"), sites.cluster.nodes["n2"].node.anti_entropy
        await client("MSET", *KEYS)
        exchange.compare_with_live = lambda timeout_ms: asyncio.sleep(30, True)
        move = asyncio.ensure_future(sites.request("n1", "PATCH", "/v1/buckets/0", b'{"home": "z1"}'))
        await sites.rest()
        await sites.set_bucket(together=True, slots=False)
        assert b"was converted concurrently" in (await move).body
        assert await client("MGET", *KEYS[::2]) == KEYS[1::2]

    across(scenario, 2)


def test_switch_to_local_quorums_waits_for_cross_site_writes_in_flight():
    async def scenario(sites):
        nodes = sites.cluster.nodes
        sites.cluster.network.path(nodes["n1"].host, nodes["n2"].host).draw_s = lambda: 0.1
        assert await (await sites.connect("n1"))("SET", "cart", "milk") == OK
        response = await sites.request("n2", "PATCH", "/v1/buckets/0", b'{"r": "local", "w": "local"}')
        assert response.status == 200
        assert await (await sites.connect("n2"))("GET", "cart") == "milk"
        assert {node.node.buckets.properties(b"0").w for node in nodes.values()} == {"local"}

    across(scenario, 3)


def test_a_site_can_switch_to_local_quorums_just_after_it_is_cut_off():
    async def scenario(sites):
        sites.cut(sites.at("z0"), sites.at("z1"))
        await sites.set_bucket(**LOCAL)
        assert await (await sites.connect("n1"))("SET", "cart", "milk") == OK

    across(scenario, 2)


def test_a_fallback_coordinator_commits_writes_whose_names_differ_in_each_run():
    async def scenario(sites):
        await sites.set_bucket(n={"z0": 1, "z1": 1}, **LOCAL)
        client = await sites.connect("n1")
        sites.cut(["n1"], ["n2", "n3", "n4"])
        await asyncio.sleep(5)
        for key in KEYS:
            client.send(["XADD", key, "1", "f", "x"])
            client.send(["XGROUP", "CREATE", key, "g", "0"])
            client.send(["XREADGROUP", "GROUP", "g", "ann", "STREAMS", key, ">"])
            assert [await client.take() for _ in range(3)] == ["1-0", OK, [[key, [["1-0", ["f", "x"]]]]]]

    across(scenario, 4)


def test_a_fallback_coordinator_commits_such_writes_after_reading_a_stored_collection():
    script = """
        local count = redis.call('scard', KEYS[1])
        local name = '{' .. KEYS[1] .. '}' .. table.concat(redis.call('time'), '.')
        return count + redis.call('setnx', name, 1)
    """

    async def scenario(sites):
        await sites.set_bucket(n=2)
        client = await sites.connect("n1")
        sites.cut(["n1", "n2"], ["n3", "n4"])
        await asyncio.sleep(10)
        for key in KEYS:
            await client("SADD", key, "member")
            assert await client("EVAL", script, "1", key) == 2

    at_distance(20, scenario, nodes=4)


def test_a_set_through_another_node_of_the_site_does_not_suppress_an_expired_event():
    async def scenario(sites):
        await sites.set_bucket(n=copies(2), **LOCAL)
        client, subscriber = [await sites.connect(name) for name in sites.at("z0")]
        await client("CONFIG", "SET", "notify-keyspace-events", "Ex")
        await subscriber("SUBSCRIBE", "__keyevent@0__:expired")
        await asyncio.sleep(2)
        for key in KEYS:
            await client("SET", key, "1", "PX", "100")
            await asyncio.sleep(0.11)
            await client("SET", key, "2")
            assert (await asyncio.wait_for(subscriber.take(), 5))[-1] == key

    across(scenario, 4)


def test_a_site_that_lags_does_not_announce_the_expiry_of_a_renewed_key():
    async def scenario(sites):
        await sites.set_bucket(n=copies(1), **LOCAL)
        client, subscriber = await sites.connect("n1"), await sites.connect("n1")
        await client("CONFIG", "SET", "notify-keyspace-events", "Ex")
        await subscriber("SUBSCRIBE", "__keyevent@0__:expired")
        for tenths in range(5, 30):
            await client("SET", "session", "1", "PX", "500")
            await asyncio.sleep(0.2)
            sites.cut(["n1"], ["n2"])
            await client("PERSIST", "session")
            await asyncio.sleep(tenths / 10)
            await client("SET", "session", "2")
            sites.cut(["n1"], ["n2"], is_cut=False)
            await asyncio.sleep(4)
        await client("SET", "lock", "1", "PX", "100")
        assert (await asyncio.wait_for(subscriber.take(), 5))[-1] == "lock"

    across(scenario, 2)


@pytest.mark.parametrize(("ttl_s", "far_total", "total"), [(8, None, "2"), (30, "1", "3")])
def test_a_cut_off_fallback_renews_older_increments_only_if_it_returns_in_time(ttl_s, far_total, total):
    async def scenario(sites):
        await sites.set_bucket(n={"z0": 1, "z1": 3}, **LOCAL)
        near, far = sites.at("z0"), sites.at("z1")
        primary = sites.cluster.nodes[near[0]].node.routing.route(b"0", b"k") or near[0]
        client, far_client = await sites.connect(min({*near} - {primary})), await sites.connect(far[0])
        assert [await client("INCR", "k"), await client("EXPIRE", "k", str(ttl_s))] == [1, 1]
        await asyncio.sleep(1)
        sites.cluster.nodes[primary].kill()
        sites.cut(near, far)
        await asyncio.sleep(5)
        assert [await client("INCRBY", "k", "2"), await client("EXPIRE", "k", "100")] == [2, 1]
        await asyncio.sleep(6)
        assert await far_client("GET", "k") == far_total
        sites.cut(near, far, is_cut=False)
        sites.cluster.nodes[primary].start()
        await asyncio.sleep(45)
        assert [await client("GET", "k"), await far_client("GET", "k")] == [total, total]

    across(scenario, 5)
