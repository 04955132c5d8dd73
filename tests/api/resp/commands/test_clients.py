"""CLIENT: listing and closing connections."""

from __future__ import annotations

from sadik.comms.messages import Kind
from tests.api.cluster_port import slot_cluster
from tests.api.resp_harness import Harness, decode
from tests.api.resp_node import OK
from tests.commands.nodes import Caller, Status, serving
from tests.features.processes.scenarios import arrange
from tests.node.cluster import run


def test_client_list_has_the_fields_that_clients_read(sadik: Harness) -> None:
    """One line per connection; names that would break a line are refused."""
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


def test_client_kill_skips_the_caller_unless_skipme_is_no(sadik: Harness) -> None:
    """The filter form skips the caller by default; the old form with an address never does."""
    others = [sadik.connect(), sadik.connect()]
    assert sadik("CLIENT", "KILL", "TYPE", "normal") == b":2\r\n"
    assert [client.transport.closing for client in (sadik.client, *others)] == [False, True, True]
    third = sadik.connect()
    assert sadik("CLIENT", "KILL", third.connection.session.address) == OK
    assert (sadik.client.transport.closing, third.transport.closing) == (False, True)
    assert sadik("CLIENT", "KILL", "ID", 1, "SKIPME", "no") == b":1\r\n"
    assert sadik.client.transport.closing


def test_client_reply_off_and_skip_get_no_reply(sadik: Harness) -> None:
    """Only ON is answered, and SKIP has no effect while replies are off."""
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
            admin = nodes.caller("n1")
            *lines, last = await listed(admin)
            assert [(int(line["id"]), line["node"]) for line in lines] == sorted(zip(ids, names, strict=True))
            assert int(last["id"]) == await admin("CLIENT", "ID")
            assert [connection_info["name"] for connection_info in await listed(admin, "TYPE", "pubsub")] == [
                "worker1"
            ]
            (first,) = await listed(admin, "ID", ids[0])
            assert await admin("CLIENT", "KILL", first["addr"]) == Status("OK")
            assert (await admin("CLIENT", "KILL", first["addr"])).text == "ERR No such client"
            assert await admin.run("multi", [["CLIENT", "KILL", "ID", ids[3]]]) == [1]
            assert await admin("CLIENT", "KILL", "TYPE", "normal") == 3
            assert [connection_info["name"] for connection_info in await listed(admin)] == ["worker1", ""]

    run(scenario())


def test_kill_reports_a_hanging_node_and_list_omits_it() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            admin, *_ = [nodes.caller(name) for name in nodes.names]
            nodes.node("n3").peers._served_kinds[Kind.CALLS] = lambda *arguments: None
            assert [connection_info["node"] for connection_info in await listed(admin)] == ["n1", "n2"]
            reply = await admin("CLIENT", "KILL", "TYPE", "normal")
            assert reply.text.startswith("UNAVAILABLE node n3 did not respond; closed 1 connection(s)")
            await nodes.kill("n3")
            assert await admin("CLIENT", "KILL", "TYPE", "normal") == 0

    run(scenario())


def test_redis_cluster_client_sees_only_the_connections_of_its_master() -> None:
    async def scenario() -> None:
        async with slot_cluster(2) as cluster:
            admin, other = cluster.client("n1"), cluster.client("n2")
            assert (await admin.ask(b"CLIENT", b"LIST")).count(b"\n") == 1
            assert await admin.ask(b"CLIENT", b"KILL", b"ID", b"%d" % other.connection.session.id) == 0

    run(scenario())
