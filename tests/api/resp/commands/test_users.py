"""ACL: users, listed in Redis' format."""

from __future__ import annotations

from tests.api.resp_harness import decode
from tests.api.resp_node import SECRET, World, add_user, run_with_secret


def test_users_are_listed_with_their_buckets() -> None:
    async def scenario(world: World) -> None:
        await add_user(world, "ann", read=(b"a*",), write=(b"b",))
        await add_user(world, "bob")
        client = world.connect()
        assert (await client.call(b"ACL", b"LIST")).startswith(b"-NOAUTH")
        await client.call(b"AUTH", SECRET)
        assert decode(await client.call(b"ACL", b"USERS")) == [b"default", b"ann", b"bob"]
        rows = [b"user default on ~* &* +@all", b"user ann on (read a*) (write b)", b"user bob on"]
        assert decode(await client.call(b"ACL", b"LIST")) == rows

    run_with_secret(scenario)


def test_categories_are_those_of_the_commands() -> None:
    """Clients query them before they grant permissions."""

    async def scenario(world: World) -> None:
        client = world.connect()
        await client.call(b"AUTH", SECRET)
        names = decode(await client.call(b"ACL", b"CAT"))
        assert names[:3] == [b"keyspace", b"read", b"write"]
        members = [set(decode(await client.call(b"ACL", b"CAT", name))) for name in (b"READ", b"write")]
        assert b"get" in members[0] - members[1]
        assert b"set" in members[1] - members[0]
        assert b"geoadd" in decode(await client.call(b"ACL", b"CAT", b"geo"))
        assert await client.call(b"ACL", b"CAT", b"x") == b"-ERR Unknown category 'x'\r\n"

    run_with_secret(scenario)
