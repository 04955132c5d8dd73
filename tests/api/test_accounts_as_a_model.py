"""Random changes of users at random nodes, one property at a time, checked against a permission model.

After each change, every password and token ever issued is tried at each node and on each bucket, as are the
connections that were already open.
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
class ModelUser:
    """The expected state of a user after the changes so far."""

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


class Scenario:
    """The current users, and all credentials that were ever issued."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.nodes = cluster
        self.rng = rng
        self.users: dict[str, ModelUser] = {}
        self.passwords: list[tuple[str, str]] = [("ann", "never a password")]
        self.tokens: list[str] = ["never-a-token"]
        self.clients: list[tuple[str, NodeClient]] = []
        self.drawn: set[str] = set()

    async def order(self, entry: str, **members: object) -> dict[str, str]:
        server = self.nodes.running[entry].server
        assert server is not None
        answer = await user_routes.apply_order(server.logins, msgspec.convert(members, user_routes.UserOrder))
        drawn = {answer[kind] for kind in ("password", "token") if kind in answer}
        assert not drawn & self.drawn, "two users would have one credential"
        self.drawn |= drawn
        return answer

    async def change(self, entry: str) -> str:
        """Apply one random change; the fields that it omits stay as they are."""
        rng, name = self.rng, self.rng.choice(NAMES)
        model_user = self.users.get(name)
        if model_user is None:
            grants = {level: (rng.choice(PATTERNS),) for level in LEVELS if rng.random() < 0.4}
            answer = await self.order(entry, action="add", name=name, **grants)
            self.users[name] = ModelUser(answer["password"], grants=grants)
            self.passwords.append((name, answer["password"]))
            return f"add {name} {grants}"
        what = rng.choice(("remove", "new_password", "password", "new_token", "limit", *LEVELS, *LEVELS))
        if what == "remove":
            await self.order(entry, action="remove", name=name)
            del self.users[name]
        elif what == "new_password":
            model_user.password = (await self.order(entry, action="set", name=name, new_password=True))[
                "password"
            ]
            self.passwords.append((name, model_user.password))
        elif what == "password":
            # The password may be another user's, or an earlier one of this user.
            model_user.password = rng.choice((rng.choice(self.passwords)[1], f"password {rng.random()}"))
            await self.order(entry, action="set", name=name, password=model_user.password)
            self.passwords.append((name, model_user.password))
        elif what == "new_token":
            model_user.token = (await self.order(entry, action="set", name=name, new_token=True))["token"]
            self.tokens.append(model_user.token)
        elif what == "limit":
            await self.order(entry, action="set", name=name, bytes_max=rng.choice((None, 1 << 40)))
        else:
            model_user.grants[what] = tuple(rng.sample(PATTERNS, rng.randint(0, 2)))
            await self.order(entry, action="set", name=name, **{what: model_user.grants[what]})
        return f"{what} of {name}: {model_user}"

    async def check(self, entry: str) -> None:
        """Try every credential at one node."""
        for name, password in self.passwords:
            client = self.nodes.connect(entry)
            model_user = self.users.get(name)
            is_right = model_user is not None and model_user.password == password
            reply = await client.call(b"AUTH", name.encode(), password.encode())
            assert (reply == OK) == is_right, (entry, name, password, reply)
            if model_user is not None and is_right:
                self.clients.append((name, client))
        server = self.nodes.running[entry].server
        assert server is not None
        for token in self.tokens:
            user: User | None = server.logins.by_token(token.encode())
            owner = next((name for name, model_user in self.users.items() if model_user.token == token), None)
            assert (user and user.name) == owner, (entry, token)
            for bucket in BUCKETS if user is not None and owner is not None else ():
                assert user is None or user.level(bucket) == self.users[owner].level(bucket)

    async def check_connections(self) -> None:
        """Open connections have their users' current permissions; those of removed users are closed."""
        for name, client in self.clients:
            model_user = self.users.get(name)
            if model_user is None:
                assert client.closed, name
                continue
            if client.closed:
                continue
            for bucket in BUCKETS:
                level = model_user.level(bucket)
                await client.call(b"SADIK.USE", bucket)
                for words, needed in (([b"GET", b"k"], Level.READ), ([b"SET", b"k", b"v"], Level.WRITE)):
                    reply = await client.call(*words)
                    assert reply.startswith(b"-NOPERM") == (level < needed), (
                        name,
                        model_user,
                        bucket,
                        words,
                        reply,
                    )
        self.clients = [(name, client) for name, client in self.clients[-6:] if not client.closed]


async def run_scenario(seed: int) -> None:
    rng = random.Random(seed)
    async with Cluster(3, seed=seed, secret=SECRET) as cluster:
        scenario = Scenario(cluster, rng)
        cluster.connect("n1")
        for _ in range(12):
            entries = list(cluster.names)
            if is_partitioned := rng.random() < 0.2:
                await cluster.isolate("n3")
                entries.remove("n3")
            # User records are last-write-wins as a whole, so a node must have the latest version to change
            # it.
            entry = rng.choice(entries)
            changes = [await scenario.change(entry) for _ in range(rng.choice((1, 1, 1, 2)))]
            if is_partitioned:
                await cluster.heal()
            tables = [instance.node.users for instance in cluster.running.values()]
            await cluster.wait_until(
                lambda tables=tables: len({table.summary.digest() for table in tables}) == 1, "all know it"
            )  # type: ignore[misc]
            try:
                await scenario.check_connections()
                for entry in cluster.names:
                    await scenario.check(entry)
            except AssertionError as error:
                raise AssertionError(f"after {changes}: {error}") from error


@pytest.mark.sampled
@pytest.mark.parametrize(
    "seed", [*range(8), *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(8, 20))]
)
def test_each_credential_grants_its_users_current_permissions(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logins, "_COST", 2)
    run(run_scenario(seed))
