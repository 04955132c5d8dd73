"""Commands on the Redis Cluster port."""

from __future__ import annotations

from typing import Any

import pytest

from sadik.features.access.permissions import User
from sadik.kernels import digest
from tests.api.cluster_port import ClusterClient, slot_cluster
from tests.api.resp_node import OK
from tests.node.cluster import run

KEYS = [b"key%d" % number for number in range(300)]
PAIRS = [word for key in KEYS for word in (key, b"v")]


async def scanned(client: ClusterClient, count: int) -> list[bytes]:
    all_keys: list[bytes] = []
    cursor = b"0"
    while True:
        cursor, keys = await client.ask(b"SCAN", cursor, b"COUNT", b"%d" % count)
        all_keys += keys
        if cursor == b"0":
            return all_keys


@pytest.mark.parametrize("bucket", [b"0", b"without slots"])
@pytest.mark.parametrize("portless", [[], ["n2", "n3", "n4"]], ids=len)
def test_keys_listed_by_all_masters_add_up_to_the_whole_bucket(bucket: bytes, portless: list[str]) -> None:
    """Where no primary has the port, a master lists keys that other nodes hold."""

    async def scenario() -> None:
        async with slot_cluster(5, portless=portless, partitions=64) as cluster:
            plain = cluster.connect("n1")
            clients = {name: cluster.client(name) for name in cluster.names if name not in portless}
            for client in (plain, *clients.values()):
                assert await client.call(b"SADIK.USE", bucket) == OK
            assert await plain.call(b"MSET", *PAIRS) == OK
            await cluster.settle()
            owners = await clients["n1"].owners()
            all_keys: list[bytes] = []
            for name, client in clients.items():
                own = await client.ask(b"KEYS", b"*")
                assert await scanned(client, 1) == await scanned(client, 17) == own != []
                assert bucket != b"0" or {owners[digest.key_slot(key)] for key in own} == {name}
                all_keys += own
            assert sorted(all_keys) == sorted(KEYS)
            assert sum([await client.ask(b"DBSIZE") for client in clients.values()]) == 300
            assert await plain.call(b"DBSIZE") == b":300\r\n"
            assert [await client.call(b"FLUSHDB") for client in clients.values()] == [OK] * len(clients)
            assert await plain.call(b"KEYS", b"*") == b"*0\r\n"

    run(scenario())


def test_any_node_counts_and_lists_the_keys_of_a_slot() -> None:
    async def scenario() -> None:
        async with slot_cluster(5) as cluster:
            tagged = [b"{foo}%d" % number for number in range(2500)]
            await cluster.connect("n1").call(
                b"MSET", *PAIRS, *(word for key in tagged for word in (key, b"v"))
            )
            await cluster.connect("n1").call(b"SADD", b"foo", b"a", b"b")
            await cluster.settle()
            for name in cluster.names:
                client = cluster.client(name)
                assert await client.ask(b"CLUSTER", b"KEYSLOT", b"foo") == 12182
                assert await client.ask(b"CLUSTER", b"COUNTKEYSINSLOT", b"12182") == 2501
                assert await client.ask(b"CLUSTER", b"COUNTKEYSINSLOT", b"12183") == 0
            assert set(await client.ask(b"CLUSTER", b"GETKEYSINSLOT", b"12182", b"9999")) == {b"foo", *tagged}
            assert len(await client.ask(b"CLUSTER", b"GETKEYSINSLOT", b"12182", b"3")) == 3
            await client.call(b"SADIK.USE", b"named")
            assert b"does not have slots=true" in await client.call(b"CLUSTER", b"COUNTKEYSINSLOT", b"0")

    run(scenario())


def test_node_describes_itself_as_a_master_of_a_cluster() -> None:
    async def scenario() -> None:
        async with slot_cluster(3) as cluster:
            client, plain = cluster.client("n2"), cluster.connect("n2")
            ids = [await cluster.client(name).ask(b"CLUSTER", b"MYID") for name in cluster.names]
            assert [len(node_id) for node_id in set(ids)] == [40] * 3
            assert b"%b 127.0.0.1:6002@0 myself,master" % ids[1] in await client.call(b"CLUSTER", b"NODES")
            assert [link[3] for link in await client.ask(b"CLUSTER", b"LINKS")] == [ids[0], ids[2]]
            assert await client.ask(b"CLUSTER", b"REPLICAS", ids[0]) == []
            info = set((await client.ask(b"CLUSTER", b"INFO")).split())
            assert {b"cluster_state:ok", b"cluster_known_nodes:3", b"cluster_size:3"} <= info
            assert {b"cluster_enabled:1", b"redis_mode:cluster"} <= set((await client.call(b"INFO")).split())
            assert {b"cluster_enabled:0", b"redis_mode:standalone"} <= set(
                (await plain.call(b"INFO")).split()
            )
            assert b"cluster" in await client.ask(b"HELLO", b"2")
            assert b"SLOTS" in await client.ask(b"CLUSTER", b"HELP")
            for words in ([b"READONLY"], [b"READWRITE"], [b"ASKING"]):
                assert await client.call(*words) == OK
            for words in ([b"READONLY"], [b"CLUSTER", b"SLOTS"], [b"CLUSTER", b"MEET"], [b"CLUSTER"]):
                assert await plain.call(*words) == b"-ERR This instance has cluster support disabled\r\n"

    run(scenario())


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("COUNTKEYSINSLOT 16384", "Invalid slot"),
        ("COUNTKEYSINSLOT -1", "Invalid slot"),
        ("COUNTKEYSINSLOT x", "value is not an integer"),
        ("GETKEYSINSLOT 1 -1", "Invalid slot or number of keys"),
        ("REPLICAS nobody", "Unknown node nobody"),
        ("SLOTS more", "wrong number of arguments"),
        ("MEET 127.0.0.1 1", "CLUSTER MEET is not supported: `sadik join`"),
        ("NONSENSE", "unknown subcommand 'NONSENSE'"),
    ],
)
def test_errors_name_the_cause(words: str, error: str) -> None:
    async def scenario() -> Any:
        async with slot_cluster(1) as cluster:
            return await cluster.client("n1").call(b"CLUSTER", *words.encode().split())

    assert run(scenario()).startswith(f"-ERR {error}".encode())


def test_each_node_counts_its_own_subscribers() -> None:
    """A Redis Cluster client adds up the replies of all nodes."""

    async def scenario() -> None:
        async with slot_cluster(3) as cluster:
            await cluster.client("n1").call(b"SUBSCRIBE", b"news")
            counts = [
                (await cluster.client(name).ask(b"PUBSUB", b"NUMSUB", b"news"))[1] for name in cluster.names
            ]
            assert counts == [1, 0, 0]
            assert (await cluster.connect("n2").call(b"PUBSUB", b"NUMSUB", b"news")).endswith(b":1\r\n")

    run(scenario())


def test_slot_map_needs_authentication_and_key_commands_need_permission() -> None:
    async def scenario() -> None:
        async with slot_cluster(1, secret=b"sixteen bytes or more") as cluster:
            client = cluster.client("n1")
            assert (await client.call(b"CLUSTER", b"SLOTS")).startswith(b"-NOAUTH")
            client.connection.session.authenticated = True
            client.connection.session.user = User("nobody", [])
            assert len(await client.owners()) == digest.SLOTS
            for words in ([b"COUNTKEYSINSLOT", b"1"], [b"GETKEYSINSLOT", b"1", b"1"]):
                assert (await client.call(b"CLUSTER", *words)).startswith(b"-NOPERM")

    run(scenario())
