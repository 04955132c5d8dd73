"""Users: names, credentials and grants, in a table that gossip shares.

Each user is one small value in the engine's system table, with the same encoding as in gossip. Of two
versions of a user, the one with the greater stamp wins. A removed user stays as a tombstone, because nodes
that were down must learn of the removal.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

import msgspec

from sadik.decoding import DECODE_ERRORS
from sadik.env.listeners import Listeners
from sadik.errors import InvalidRequest, LimitReached, ProtocolError
from sadik.features.access.rights import Level, User
from sadik.members.persistence import reading
from sadik.members.summary import TableSummary
from sadik.node.buckets.properties import check_limit
from sadik.storage.engine import Engine

USERS_MAX: Final = 1 << 14
"""The most users, including removed ones. All are kept in memory."""
GRANTS_MAX: Final = 256
"""The most bucket patterns of one user."""
NAME: Final = r"[A-Za-z0-9._@+-]{1,64}"
_PREFIX: Final = b"user:"
_CREDENTIAL_BYTES_MAX: Final = 256


class Account(msgspec.Struct, frozen=True, array_like=True):
    """The stored record of a user. New fields come last and have defaults.

    Attributes:
        password, token: Their hashes (``api/logins.py``); empty for none.
        read, write, admin: Names of buckets, or prefixes that end in ``*``.
        requests_per_second, bytes_max: The user's limits in the cluster (``quotas.py``); 0 for no limit.
    """

    name: str
    stamp: int
    password: bytes = b""
    token: bytes = b""
    read: tuple[bytes, ...] = ()
    write: tuple[bytes, ...] = ()
    admin: tuple[bytes, ...] = ()
    removed: bool = False
    requests_per_second: int = 0
    bytes_max: int = 0

    def user(self) -> User:
        """Return the rights of this account."""
        grants = ((self.read, Level.READ), (self.write, Level.WRITE), (self.admin, Level.ADMIN))
        return User(self.name, [(pattern, level) for patterns, level in grants for pattern in patterns])


_DECODER: Final = msgspec.msgpack.Decoder(list[Account])
_LIMITS: Final = ("requests_per_second", "bytes_max")


def check_account(account: Account) -> None:
    """Raise ``InvalidRequest`` naming what is out of range."""
    if not re.fullmatch(NAME, account.name):
        raise InvalidRequest("a user's name is 1 to 64 letters, digits and any of . _ @ + -")
    if account.name == "default":
        raise InvalidRequest("'default' is whoever knows the secret of the nodes, and stays as it is")
    if not 0 <= account.stamp < 1 << 64:
        raise InvalidRequest(f"a stamp is uint64, not {account.stamp}")
    if max(len(account.password), len(account.token)) > _CREDENTIAL_BYTES_MAX:
        raise InvalidRequest(f"a credential takes at most {_CREDENTIAL_BYTES_MAX} bytes")
    patterns = (*account.read, *account.write, *account.admin)
    if len(patterns) > GRANTS_MAX:
        raise LimitReached(f"a user has at most {GRANTS_MAX} patterns of buckets, not {len(patterns)}")
    for pattern in patterns:
        if not 1 <= len(pattern) <= 255:
            raise InvalidRequest(f"a pattern of buckets is 1 to 255 bytes, not {len(pattern)}")
    for name in _LIMITS:
        check_limit(name, getattr(account, name) or None)


def decode_accounts(data: bytes) -> list[Account]:
    """The records in a ``UserRegistry.export``, including tombstones. Raises ``ProtocolError``."""
    try:
        accounts = _DECODER.decode(data)
        for account in accounts:
            check_account(account)
    except (*DECODE_ERRORS, InvalidRequest) as error:
        raise ProtocolError(f"not a list of users: {error}") from None
    return accounts


class UserRegistry:
    """All users of the cluster, as one node knows them.

    Attributes:
        on_change: Called with a user's name after a change, here or elsewhere.
    """

    name: Final = "users"

    def __init__(self, engine: Engine) -> None:
        self.on_change: Listeners[[str]] = Listeners()
        self.summary = TableSummary()
        self._engine = engine
        self._accounts: dict[str, Account] = {}
        self._users: dict[str, User] = {}
        self._tokens: dict[bytes, str] = {}
        self._export = b""
        for name, value in engine.system_items():
            if name.startswith(_PREFIX):
                with reading(self.name):
                    account = msgspec.msgpack.decode(value, type=Account)
                    check_account(account)
                self._keep(account)

    def account(self, name: str) -> Account | None:
        """Return a user's record, or None if the user does not exist or was removed."""
        found = self._accounts.get(name)
        return None if found is None or found.removed else found

    def knows(self, name: str) -> bool:
        """Whether a user exists, or was removed."""
        return name in self._accounts

    def accounts(self) -> list[Account]:
        """All users, by name."""
        return [one for _, one in sorted(self._accounts.items()) if not one.removed]

    def user(self, name: str) -> User | None:
        """Return a user's present rights, or None if the user does not exist or was removed."""
        return self._users.get(name)

    def of_token(self, token: bytes) -> User | None:
        """The user whose ``Account.token`` this is."""
        return self._users.get(self._tokens.get(token, ""))

    def put(self, account: Account) -> int:
        """Add or replace a user; returns the engine's ticket.

        Args:
            account: Its stamp is raised above that of the version before.
        Raises:
            InvalidRequest: Something in it is out of range.
            LimitReached: There are too many users.
            StorageError: It cannot be recorded.
        """
        known = self._accounts.get(account.name)
        if known is not None and account.stamp <= known.stamp:
            account = msgspec.structs.replace(account, stamp=known.stamp + 1)
        check_account(account)
        if known is None and len(self._accounts) >= USERS_MAX:
            raise LimitReached(f"there are {USERS_MAX} users, with those removed; no more can be added")
        return self._store(account)

    # Exchange with other nodes.

    def export(self, keys: Iterable[bytes] | None = None) -> bytes:
        """Encode some users, by default all, for ``merge`` on another node."""
        if keys is not None:
            return msgspec.msgpack.encode([_row(self._accounts[key.decode()]) for key in sorted(keys)])
        if not self._export:
            self._export = msgspec.msgpack.encode([_row(one) for _, one in sorted(self._accounts.items())])
        return self._export

    def merge(self, data: bytes) -> bool:
        """Merge the export of another node; True if anything in it was new.

        Raises:
            ProtocolError: Not an export, or more users than there can be; nothing is changed.
            StorageError: The engine refused a user. Earlier users stay merged, and the call may be repeated.
        """
        accounts = decode_accounts(data)
        # Nodes that add users at the same time may exceed the limit together.
        if len(self._accounts.keys() | {one.name for one in accounts}) > 2 * USERS_MAX:
            raise ProtocolError(f"more than {2 * USERS_MAX} users")
        changed = False
        for account in accounts:
            known = self._accounts.get(account.name)
            if known is None or _rank(account) > _rank(known):
                self._store(account)
                changed = True
        return changed

    def _store(self, account: Account) -> int:
        encoded = msgspec.msgpack.encode(_row(account))
        ticket = self._engine.system_put(_PREFIX + account.name.encode(), encoded)
        self._keep(account)
        self.on_change(account.name)
        return ticket

    def _keep(self, account: Account) -> None:
        name, known = account.name, self._accounts.get(account.name)
        if known is not None and known.token:
            self._tokens.pop(known.token, None)
        self._accounts[name] = account
        if account.removed:
            self._users.pop(name, None)
        else:
            self._users[name] = account.user()
            if account.token:
                self._tokens[account.token] = name
        self.summary.put(name.encode(), msgspec.msgpack.encode(_row(account)))
        self._export = b""


def _row(account: Account) -> tuple[object, ...]:
    """The fields that are stored and sent. Unset limits are left out, as earlier versions do."""
    row = msgspec.structs.astuple(account)
    return row if any(row[-len(_LIMITS) :]) else row[: -len(_LIMITS)]


def _rank(account: Account) -> tuple[int, bytes]:
    return account.stamp, msgspec.msgpack.encode(_row(account))
