"""Random changes of users at random nodes, one property at a time, beside a model of who may do what.

After each change every password and token that was ever given is tried at each node, on each bucket, and so
are connections that are open since before.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field

import msgspec
import pytest

from sadik.api import logins
from sadik.api.http.routes import user_routes
from sadik.features.access.permissions import Level, User
from tests.api.resp_node import OK
from tests.node.cluster import Cluster, NodeClient, run

SECRET = b"the secret of the nodes"
NAMES = ("ann", "bob", "eve")
BUCKETS = (b"1", b"2", b"12")
PATTERNS = ("1", "2", "12", "1*", "*")
LEVELS = {"read": Level.READ, "write": Level.WRITE, "admin": Level.ADMIN}


@dataclass
class Known:
    """A user as the orders have made it."""

    password: str
    token: str = ""
    grants: dict[str, tuple[str, ...]] = field(default_factory=dict)

    def level(self, bucket: bytes) -> Level:
        text = bucket.decode()
        levels = [
            LEVELS[name]
            for name, patterns in self.grants.items()
            for pattern in patterns
            if pattern == text or (pattern.endswith("*") and text.startswith(pattern[:-1]))
        ]
        return max(levels, default=Level.NONE)


class Story:
    """The users that there are, and all credentials that there ever were."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.one = cluster
        self.rng = rng
        self.users: dict[str, Known] = {}
        self.passwords: list[tuple[str, str]] = [("ann", "never a password")]
        self.tokens: list[str] = ["never-a-token"]
        self.clients: list[tuple[str, NodeClient]] = []
        self.drawn: set[str] = set()

    async def order(self, entry: str, **members: object) -> dict[str, str]:
        server = self.one.lives[entry].server
        assert server is not None
        answer = await user_routes.apply_order(server.logins, msgspec.convert(members, user_routes.UserOrder))
        drawn = {answer[kind] for kind in ("password", "token") if kind in answer}
        assert not drawn & self.drawn, "two users would have one credential"
        self.drawn |= drawn
        return answer

    async def change(self, entry: str) -> str:
        """One order; what it does not name stays as it is."""
        rng, name = self.rng, self.rng.choice(NAMES)
        known = self.users.get(name)
        if known is None:
            wanted = {level: (rng.choice(PATTERNS),) for level in LEVELS if rng.random() < 0.4}
            answer = await self.order(entry, action="add", name=name, **wanted)
            self.users[name] = Known(answer["password"], grants=wanted)
            self.passwords.append((name, answer["password"]))
            return f"add {name} {wanted}"
        what = rng.choice(("remove", "new_password", "password", "new_token", "limit", *LEVELS, *LEVELS))
        if what == "remove":
            await self.order(entry, action="remove", name=name)
            del self.users[name]
        elif what == "new_password":
            known.password = (await self.order(entry, action="set", name=name, new_password=True))["password"]
            self.passwords.append((name, known.password))
        elif what == "password":
            # Another user may have the same, or this one had it before.
            known.password = rng.choice((rng.choice(self.passwords)[1], f"password {rng.random()}"))
            await self.order(entry, action="set", name=name, password=known.password)
            self.passwords.append((name, known.password))
        elif what == "new_token":
            known.token = (await self.order(entry, action="set", name=name, new_token=True))["token"]
            self.tokens.append(known.token)
        elif what == "limit":
            await self.order(entry, action="set", name=name, bytes_max=rng.choice((None, 1 << 40)))
        else:
            known.grants[what] = tuple(rng.sample(PATTERNS, rng.randint(0, 2)))
            await self.order(entry, action="set", name=name, **{what: known.grants[what]})
        return f"{what} of {name}: {known}"

    async def check(self, entry: str) -> None:
        """Every credential at one node."""
        for name, password in self.passwords:
            client = self.one.connect(entry)
            known = self.users.get(name)
            is_right = known is not None and known.password == password
            reply = await client.call(b"AUTH", name.encode(), password.encode())
            assert (reply == OK) == is_right, (entry, name, password, reply)
            if known is not None and is_right:
                self.clients.append((name, client))
        server = self.one.lives[entry].server
        assert server is not None
        for token in self.tokens:
            user: User | None = server.logins.by_token(token.encode())
            owner = next((name for name, known in self.users.items() if known.token == token), None)
            assert (user and user.name) == owner, (entry, token)
            for bucket in BUCKETS if user is not None and owner is not None else ():
                assert user is None or user.level(bucket) == self.users[owner].level(bucket)

    async def check_connections(self) -> None:
        """What open connections may do is what their users may do now; those of nobody are closed."""
        for name, client in self.clients:
            known = self.users.get(name)
            if known is None:
                assert client.closed, name
                continue
            if client.closed:
                continue
            for bucket in BUCKETS:
                level = known.level(bucket)
                await client.call(b"SADIK.USE", bucket)
                for words, needed in (([b"GET", b"k"], Level.READ), ([b"SET", b"k", b"v"], Level.WRITE)):
                    reply = await client.call(*words)
                    assert reply.startswith(b"-NOPERM") == (level < needed), (
                        name,
                        known,
                        bucket,
                        words,
                        reply,
                    )
        self.clients = [(name, client) for name, client in self.clients[-6:] if not client.closed]


async def story(seed: int) -> None:
    rng = random.Random(seed)
    async with Cluster(3, seed=seed, secret=SECRET) as cluster:
        it = Story(cluster, rng)
        cluster.connect("n1")
        for _ in range(12):
            entries = list(cluster.names)
            if is_split := rng.random() < 0.2:
                await cluster.isolate("n3")
                entries.remove("n3")
            # Of two versions of a user the later one counts, whole: a node must know the last to change it.
            entry = rng.choice(entries)
            done = [await it.change(entry) for _ in range(rng.choice((1, 1, 1, 2)))]
            if is_split:
                await cluster.heal()
            tables = [life.node.users for life in cluster.lives.values()]
            await cluster.wait_until(
                lambda tables=tables: len({table.summary.digest() for table in tables}) == 1, "all know it"
            )  # type: ignore[misc]
            try:
                await it.check_connections()
                for entry in cluster.names:
                    await it.check(entry)
            except AssertionError as error:
                raise AssertionError(f"after {done}: {error}") from error


@pytest.mark.sampled
@pytest.mark.parametrize(
    "seed", [*range(8), *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(8, 20))]
)
def test_each_credential_opens_what_its_user_may_do_now(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logins, "_COST", 2)
    run(story(seed))
