"""The spare bucket of a conversion has the keys of another bucket, so no grant and no name reaches it."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from sadik.api.http.paths import Route
from sadik.api.http.server import HttpServer
from sadik.commands.session import Session
from sadik.config import HttpConfig, NodeConfig
from sadik.errors import Unavailable
from sadik.metrics.registry import Registry
from sadik.node.access.rights import Level, Right, User
from sadik.node.buckets.facts import ConversionPhase
from sadik.node.buckets.registry import spare_of
from sadik.settings import Address
from tests.api.http_harness import Client as HttpClient
from tests.api.test_rights import HIDDEN, PASSWORD, SECRET, THEIRS, log_in, serving
from tests.commands import nodes as commands
from tests.node.cluster import BUCKET, run
from tests.node.whole_buckets.stories import filled, set_properties, wait_for_phase

SPARE = spare_of(THEIRS)
PATTERNS = (b"s*", b"sadik.spare.*", SPARE)


@pytest.mark.parametrize("pattern", [*PATTERNS, b"*"])
def test_no_grant_covers_a_spare_bucket(pattern):
    user = User("tenant", [(pattern, Level.ADMIN)])
    assert not any(user.may(right, SPARE) for right in (Right.READ, Right.WRITE, Right.ADMIN))


def test_no_route_leads_a_user_into_a_spare_bucket():
    async def story():
        async with serving() as world:
            node, logins = world.node, world.server.logins
            await world.server.executor.execute(Session.of_node(SPARE, 3), [[b"SET", b"string", HIDDEN]])
            token, kept = logins.draw()
            node.users.put(replace(node.users.account("admin"), admin=PATTERNS, write=(b"*",), token=kept))

            client = await log_in(world, "admin", b"shop")
            assert b"belong to conversions" in await client.call(b"SADIK.USE", SPARE)
            for name, password in ((b"admin", PASSWORD.encode()), (b"default", SECRET)):
                assert b"belong to conversions" in await client.call(b"AUTH", name + b"~" + SPARE, password)
            assert await client.call(b"GET", b"string") == b"$-1\r\n"

            server = HttpServer(
                node.coordinator,
                NodeConfig(http=HttpConfig(listen=Address("127.0.0.1", 0))),
                Registry(process=False),
                run=world.server.run,
                values=world.server.values,
                clock=world.clock,
                administration=node.administration,
                logins=logins,
            )
            port = (await server.start()).port

            async def request(method, route, bearer):
                path = route.template.format(bucket=SPARE.decode(), key="string")
                headers = {"Authorization": f"Bearer {bearer}", "Content-Type": "application/json"}
                http = HttpClient(*await asyncio.open_connection("127.0.0.1", port))
                answer = await http.request(method, path, headers, b"{}" if method[0] == "P" else None)
                await http.close()
                return answer

            for route in [one for one in Route if "{bucket}" in one.template]:
                for method in route.methods.keys() - {"HEAD"}:
                    is_allowed = (method, route) in (("GET", Route.LINES), ("DELETE", Route.BUCKET))
                    assert (await request(method, route, token)).status == (403 if is_allowed else 400)
                    assert is_allowed or (await request(method, route, SECRET.decode())).status == 400
            assert b"spare" not in (await request("GET", Route.BUCKETS, token)).body
            assert node.coordinator.keys_here(SPARE) == 1
            assert (await request("DELETE", Route.BUCKET, SECRET.decode())).status < 300
            assert node.coordinator.keys_here(SPARE) == 0
            await server.stop(0)

    asyncio.run(story())


def test_a_conversion_shows_nothing_of_its_spare_bucket_and_lets_nobody_remove_it():
    async def story():
        async with commands.serving(3, "plain") as nodes:
            await nodes.pass_messages()
            await filled(nodes)
            listener, monitor, caller = (nodes.caller(name) for name in ("n2", "n3", "n1"))
            await caller("CONFIG", "SET", "notify-keyspace-events", "KEAn")
            await listener("PSUBSCRIBE", "*")
            await monitor("MONITOR")
            converting = asyncio.ensure_future(set_properties(caller, together=True))
            await wait_for_phase(nodes, "n2", ConversionPhase.FILLING)
            assert await nodes.caller("n2")("GET", "string") == "text"
            with pytest.raises(Unavailable, match="is being converted"):
                await nodes.node("n2").coordinator.remove_bucket(spare_of(BUCKET))
            assert (await converting)["together"]
            assert "spare" not in repr([await listener.drain(), await monitor.drain()])

    run(story())
