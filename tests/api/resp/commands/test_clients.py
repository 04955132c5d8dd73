"""CLIENT: who is connected, and who may stay."""

from __future__ import annotations

from sadik.comms.messages import Kind
from tests.api.cluster_port import slot_cluster
from tests.api.resp_harness import Harness, decode
from tests.api.resp_node import OK
from tests.commands.nodes import Caller, Status, serving
from tests.features.processes.stories import arrange
from tests.node.cluster import run


def test_client_list_has_the_fields_that_clients_read(sadik: Harness) -> None:
    """One line a connection; names that would break a line are refused."""
    sadik("SADIK.USE", "my bucket", client=sadik.connect())
    sadik("CLIENT", "SETNAME", "worker")
    assert sadik("CLIENT", "SETINFO", "LIB-NAME", "redis-py") == OK
    assert sadik("CLIENT", "SETINFO", "lib-ver", "8.1") == OK
    assert sadik("CLIENT", "SETINFO", "lib-name", "a b").startswith(b"-ERR lib-name cannot contain spaces")
    assert sadik("CLIENT", "SETINFO", "color", "b") == b"-ERR Unrecognized option 'color'\r\n"
    lines = decode(sadik("CLIENT", "LIST")).decode().splitlines()
    first, second = (dict(field.split("=", 1) for field in line.split(" ")) for line in lines)
    assert (first["name"], first["lib-name"], first["lib-ver"], first["db"]) == (
        "worker",
        "redis-py",
        "8.1",
        "0",
    )
    assert (second["db"], second["bucket"], second["id"]) == ("-1", "my%20bucket", "2")
    assert first["cmd"] == "client|list"
    assert decode(sadik("CLIENT", "LIST", "ID", 2, 9)).decode().splitlines() == lines[1:]
    needed = "id addr laddr fd name age idle flags db sub psub multi qbuf qbuf-free argv-mem obl oll omem cmd"
    assert set(needed.split()) <= set(first)


def test_client_kill_spares_the_caller_unless_told(sadik: Harness) -> None:
    """The filter form by default; the old form with an address never."""
    others = [sadik.connect(), sadik.connect()]
    assert sadik("CLIENT", "KILL", "TYPE", "normal") == b":2\r\n"
    assert [client.transport.closing for client in (sadik.client, *others)] == [False, True, True]
    third = sadik.connect()
    assert sadik("CLIENT", "KILL", third.connection.session.address) == OK
    assert (sadik.client.transport.closing, third.transport.closing) == (False, True)
    assert sadik("CLIENT", "KILL", "ID", 1, "SKIPME", "no") == b":1\r\n"
    assert sadik.client.transport.closing


def test_replies_off_is_not_answered(sadik: Harness) -> None:
    """Only ON is; and SKIP while off changes nothing."""
    assert sadik("CLIENT", "REPLY", "SKIP") == b""
    assert sadik.session.reply_mode == "skip"
    assert sadik("CLIENT", "REPLY", "OFF") == b""
    assert sadik("CLIENT", "REPLY", "SKIP") == b""
    assert sadik.session.reply_mode == "off"
    assert sadik("CLIENT", "REPLY", "ON") == OK


async def listed(client: Caller, *filters: str | int) -> list[dict[str, str]]:
    lines = (await client("CLIENT", "LIST", *filters)).splitlines()
    return [dict(field.split("=", 1) for field in line.split(" ")) for line in lines]


def test_any_process_lists_and_closes_the_connections_of_all() -> None:
    async def scenario() -> None:
        async with serving(2, "plain") as nodes:
            await arrange(nodes, n1=2)
            names = ["n1~2", "n2", "n1"] * 2
            workers = [nodes.caller(name) for name in names]
            ids = [await worker("CLIENT", "ID") for worker in workers]
            assert len(set(ids)) == 6
            for number, worker in enumerate(workers):
                await worker("CLIENT", "SETNAME", f"worker{number}")
            await workers[1]("SUBSCRIBE", "news")
            asker = nodes.caller("n1")
            *lines, last = await listed(asker)
            assert [(int(line["id"]), line["node"]) for line in lines] == sorted(zip(ids, names, strict=True))
            assert int(last["id"]) == await asker("CLIENT", "ID")
            assert [one["name"] for one in await listed(asker, "TYPE", "pubsub")] == ["worker1"]
            (first,) = await listed(asker, "ID", ids[0])
            assert await asker("CLIENT", "KILL", first["addr"]) == Status("OK")
            assert (await asker("CLIENT", "KILL", first["addr"])).text == "ERR No such client"
            assert await asker.run("multi", [["CLIENT", "KILL", "ID", ids[3]]]) == [1]
            assert await asker("CLIENT", "KILL", "TYPE", "normal") == 3
            assert [one["name"] for one in await listed(asker)] == ["worker1", ""]

    run(scenario())


def test_kill_tells_of_a_node_that_hangs_and_list_leaves_it_out() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            asker, *_ = [nodes.caller(name) for name in nodes.names]
            nodes.node("n3").peers._served_kinds[Kind.CALLS] = lambda *arguments: None
            assert [one["node"] for one in await listed(asker)] == ["n1", "n2"]
            reply = await asker("CLIENT", "KILL", "TYPE", "normal")
            assert reply.text.startswith("UNAVAILABLE node n3 did not respond; closed 1 connection(s)")
            await nodes.kill("n3")
            assert await asker("CLIENT", "KILL", "TYPE", "normal") == 0

    run(scenario())


def test_client_of_redis_cluster_sees_the_connections_of_one_master() -> None:
    async def scenario() -> None:
        async with slot_cluster(2) as cluster:
            asker, other = cluster.client("n1"), cluster.client("n2")
            assert (await asker.ask(b"CLIENT", b"LIST")).count(b"\n") == 1
            assert await asker.ask(b"CLIENT", b"KILL", b"ID", b"%d" % other.connection.session.id) == 0

    run(scenario())
