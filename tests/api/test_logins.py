"""Users as clients see them: logins, changes on open connections, pub/sub messages, and three nodes."""

from __future__ import annotations

import asyncio
import hashlib

import pytest

from sadik.errors import Overloaded
from sadik.features.access.permissions import OPERATOR
from sadik.features.access.users import Account
from sadik.sim.runtime.outside import EPOCH_MS
from tests.api.login_parts import logins
from tests.api.resp_node import (
    NIL,
    OK,
    PASSWORD,
    SECRET,
    World,
    add_user,
    configuration,
    run_with_secret,
    running,
)
from tests.clocks import HandClock
from tests.node.cluster import Cluster
from tests.node.cluster import run as run_cluster

DENIED = b"-WRONGPASS invalid username-password pair or user is disabled.\r\n"


def test_user_logs_in_by_auth_and_by_hello() -> None:
    """A user needs its own password; the cluster secret logs in the default user."""

    async def scenario(world: World) -> None:
        await add_user(world, "ann", write=(b"0",))
        client = world.connect()
        assert await client.call(b"AUTH", b"ann", b"another") == DENIED
        assert await client.call(b"AUTH", b"ann", SECRET) == DENIED
        assert await client.call(b"AUTH", b"nobody", PASSWORD) == DENIED
        assert (await client.call(b"SET", b"k", b"v")).startswith(b"-NOAUTH")
        assert await client.call(b"AUTH", b"ann", PASSWORD) == OK
        assert await client.call(b"ACL", b"WHOAMI") == b"$3\r\nann\r\n"
        assert await client.call(b"SET", b"k", b"v") == OK
        assert b" user=ann " in await client.call(b"CLIENT", b"INFO")
        assert (await client.call(b"HELLO", b"3", b"AUTH", b"default", SECRET)).startswith(b"%7")
        assert await client.call(b"ACL", b"WHOAMI") == b"$7\r\ndefault\r\n"
        lines = await client.call(b"ACL", b"LIST")
        assert b"user default on ~* &* +@all" in lines
        assert b"user ann on (write 0)" in lines
        assert PASSWORD not in lines
        assert b"write" in await client.call(b"ACL", b"CAT")
        assert b"flushdb" in await client.call(b"ACL", b"CAT", b"dangerous")

    run_with_secret(scenario)


def test_permission_changes_apply_to_open_connections() -> None:
    """They apply from the next command on, batched or not; a removed user is disconnected."""

    async def scenario(world: World) -> None:
        await add_user(world, "ann", write=(b"0",))
        client = world.connect()
        await client.call(b"AUTH", b"ann", PASSWORD)
        assert await client.call(b"SET", b"k", b"v") == OK
        await add_user(world, "ann", read=(b"0",))
        assert await client.call(b"SET", b"k", b"w") == b"-NOPERM user 'ann' may not write bucket '0'\r\n"
        assert await client.call(b"GET", b"k") == b"$1\r\nv\r\n"
        await add_user(world, "ann", read=(b"1",))
        assert await client.call(b"GET", b"k") == b"-NOPERM user 'ann' may not read bucket '0'\r\n"
        assert await client.call(b"SELECT", b"1") == OK
        assert await client.call(b"GET", b"k") == NIL
        await world.server.logins.store(Account("ann", 0, removed=True))
        await world.settle()
        assert client.closed
        assert await world.connect().call(b"AUTH", b"ann", PASSWORD) == DENIED

    run_with_secret(scenario)


def test_messages_reach_only_users_who_may_read_their_bucket() -> None:
    """Channels have no owner: the bucket from which a message is published decides."""

    async def scenario(world: World) -> None:
        await add_user(world, "ann", read=(b"a",))
        await add_user(world, "bob", write=(b"b",))
        ann, bob, operator = world.connect(), world.connect(), world.connect()
        for client, name, bucket in ((ann, b"ann", b"a"), (bob, b"bob", b"b")):
            await client.call(b"AUTH", name, PASSWORD)
            await client.call(b"SADIK.USE", bucket)
            assert (await client.call(b"SUBSCRIBE", b"news")).startswith(b"*3\r\n$9\r\nsubscribe")
        await operator.call(b"AUTH", SECRET)
        for bucket in (b"a", b"b", b"c"):
            await operator.call(b"SADIK.USE", bucket)
            await operator.call(b"PUBLISH", b"news", b"of " + bucket)
        assert [b"of a" in reply for reply in ann.replies()[3:]] == [True]
        assert [b"of b" in reply for reply in bob.replies()[3:]] == [True]

    run_with_secret(scenario)


def test_old_secret_is_accepted_during_rotation() -> None:
    """A metric shows operators when no client uses it any more."""

    async def scenario() -> None:
        auth = logins(SECRET, old_secret=b"the one before this")
        assert auth.by_token(SECRET) is OPERATOR
        assert await auth.log_in(b"default", SECRET, "h:1") is OPERATOR
        assert auth._old.value == 0
        assert await auth.log_in(b"default", b"the one before this", "h:1") is OPERATOR
        assert auth.by_token(b"the one before this") is OPERATOR
        assert auth._old.value == 2
        assert auth.by_token(b"the one before that") is None

    asyncio.run(scenario())


def test_good_password_is_hashed_once() -> None:
    """Many clients that reconnect at once cost one slow hash, and a changed password costs another."""

    async def scenario() -> None:
        auth = logins(SECRET)
        hashed = 0
        slow = auth._scrypt

        async def counted(password: bytes, salt: bytes, passes: int) -> bytes:
            nonlocal hashed
            hashed += 1
            return await slow(password, salt, passes)

        auth._scrypt = counted  # type: ignore[method-assign]
        await auth.store(Account("ann", 0, await auth.hash_password(PASSWORD)))
        users = await asyncio.gather(*(auth.log_in(b"ann", PASSWORD, f"h{n}:1") for n in range(2000)))
        assert {user.name for user in users if user} == {"ann"}
        assert hashed == 2
        await auth.store(Account("ann", 0, await auth.hash_password(b"another password")))
        assert await auth.log_in(b"ann", PASSWORD, "h:1") is None
        assert await auth.log_in(b"ann", b"another password", "h2:1") is not None
        assert hashed == 5

    asyncio.run(scenario())


def test_password_hash_uses_the_owasp_scrypt_parameters(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.undo()
    stored = asyncio.run(logins(SECRET).hash_password(PASSWORD))
    key = hashlib.scrypt(PASSWORD, salt=stored[:16], n=1 << 14, r=8, p=5, dklen=32)
    assert stored == stored[:16] + key + b"\5"


def test_password_hash_of_one_pass_stays_valid() -> None:
    """Earlier versions have stored such hashes. A wrong password takes as long to check as usual."""

    async def scenario() -> None:
        new, salt = logins(SECRET), bytes(range(16))
        hashes = {
            "old": salt + await new._scrypt(PASSWORD, salt, 1),
            "new": await new.hash_password(PASSWORD),
        }
        passes: list[int] = []
        slow = new._scrypt

        async def counted(password: bytes, salt: bytes, count: int) -> bytes:
            passes.append(count)
            return await slow(password, salt, count)

        new._scrypt = counted  # type: ignore[method-assign]
        for name, expected_passes in (("old", [1, 4]), ("new", [5]), ("nobody", [5])):
            if name in hashes:
                await new.store(Account(name, 0, hashes[name]))
            passes.clear()
            assert await new.log_in(name.encode(), b"another", "h:1") is None
            assert passes == expected_passes
            assert (await new.log_in(name.encode(), PASSWORD, "h2:1") is not None) == (name in hashes)

    asyncio.run(scenario())


def test_failed_logins_are_delayed_with_exponential_backoff() -> None:
    """Per name and address, up to a second; it resets after a minute, and other clients are unaffected."""

    async def scenario() -> None:
        pauses: list[float] = []
        clock = HandClock(EPOCH_MS)
        auth = logins(SECRET, clock=clock, pauses=pauses)
        await auth.store(Account("ann", 0, await auth.hash_password(PASSWORD)))
        for _ in range(7):
            assert await auth.log_in(b"ann", b"a guess", "10.0.0.1:5000") is None
        assert pauses == [0.1, 0.2, 0.4, 0.8, 1.0, 1.0]
        assert await auth.log_in(b"ann", PASSWORD, "10.0.0.2:5000") is not None
        assert len(pauses) == 6
        clock.now_ms += 61_000
        assert await auth.log_in(b"bob", b"a guess", "10.0.0.1:5000") is None
        assert await auth.log_in(b"ann", b"a guess", "10.0.0.1:5000") is None
        assert len(pauses) == 6
        assert auth._failed.value == 9

    asyncio.run(scenario())


def test_concurrent_guesses_are_no_faster() -> None:
    """Attempts are serialized, even the correct one, and beyond a few they are refused."""

    async def scenario() -> None:
        gate = asyncio.Event()
        auth = logins(SECRET)
        auth._pause = lambda seconds: gate.wait()  # type: ignore[assignment,return-value]
        await auth.store(Account("ann", 0, await auth.hash_password(PASSWORD)))
        assert await auth.log_in(b"ann", PASSWORD, "h:1") is not None
        assert await auth.log_in(b"ann", b"guess 0", "h:1") is None
        wrong = [asyncio.ensure_future(auth.log_in(b"ann", b"guess %d" % n, "h:1")) for n in range(15)]
        right = asyncio.ensure_future(auth.log_in(b"ann", PASSWORD, "h:1"))
        for _ in range(100):
            await asyncio.sleep(0)
        assert not right.done()
        with pytest.raises(Overloaded):
            await auth.log_in(b"ann", b"one more", "h:1")
        gate.set()
        assert await asyncio.gather(*wrong) == [None] * 15
        assert await right is not None

    asyncio.run(scenario())


def test_users_replicate_to_all_nodes_and_their_permissions_apply_there() -> None:
    """Within a second, also for commands that the client's node forwards."""

    async def scenario() -> None:
        async with Cluster(3, secret=SECRET) as cluster:
            first = cluster.connect("n1")
            auth = cluster.running["n1"].server.logins  # type: ignore[union-attr]
            await auth.store(Account("ann", 0, await auth.hash_password(PASSWORD), write=(b"a",)))
            client = cluster.connect("n3")
            await cluster.wait_until(lambda: cluster.node("n3").users.account("ann") is not None, within_s=1)
            assert await client.call(b"AUTH", b"ann", PASSWORD) == OK
            assert (await client.call(b"APPEND", b"k", b"v")).startswith(b"-NOPERM")
            await client.call(b"SADIK.USE", b"a")
            for number in range(12):
                assert await client.call(b"APPEND", b"k%d" % number, b"v") == b":1\r\n"
                script = b"return redis.call('APPEND', KEYS[1], 'v')"
                assert await client.call(b"EVAL", script, b"1", b"k%d" % number) == b":2\r\n"
            await auth.store(Account("ann", 0, removed=True))
            await cluster.wait_until(lambda: client.closed, within_s=1)
            assert (await first.call(b"PING")).startswith(b"-NOAUTH")

    run_cluster(scenario())


def test_node_with_users_but_no_secret_warns_that_authentication_is_off(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Without a secret, users protect nothing."""

    async def scenario() -> None:
        for secret in (SECRET, None):
            async with running(configuration(secret=secret)) as world:
                await add_user(world, "ann")
                assert not caplog.messages
                if secret is None:
                    assert await world.connect().call(b"FLUSHALL") == OK
                    logins(None, world.node)

    asyncio.run(scenario())
    assert caplog.messages == [
        "users are defined but --secret-file is not set: authentication is off, and every client has all "
        "permissions"
    ]
