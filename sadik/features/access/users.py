"""The user table: names, credentials and permissions, replicated to all nodes by gossip.

Each user is one small value in the engine's system table, with the same encoding as in gossip. Two versions
of a user merge field by field, using a timestamp per field (``members/metadata.py``). Adding, replacing or
removing a user sets all fields at once, and begins a new incarnation of the record. A removed user stays as a
tombstone, because nodes that were down must learn of the removal.

``Account`` is a user's data, ``_AccountRecord`` is its stored form, and ``User`` (``permissions.py``) is the
form in which permissions are checked. Gossip calls ``UserRegistry.export`` and ``UserRegistry.merge``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec
from msgspec.structs import asdict, replace

from sadik.decoding import DECODE_ERRORS
from sadik.env.listeners import Listeners
from sadik.errors import InvalidRequest, LimitReached, ProtocolError
from sadik.features.access.permissions import Level, User
from sadik.members.metadata import FieldTimestamps, RecordVersion, merge_versions, timestamps_or_whole
from sadik.members.persistence import reading
from sadik.members.summary import TableSummary
from sadik.node.buckets.properties import check_limit
from sadik.storage.engine import Engine

USERS_MAX: Final = 1 << 14
"""The maximum number of users, including removed ones. All are kept in memory."""
GRANTS_MAX: Final = 256
"""The maximum number of bucket patterns of one user."""
NAME: Final = r"[A-Za-z0-9._@+-]{1,64}"
_PREFIX: Final = b"user:"
_CREDENTIAL_BYTES_MAX: Final = 256


class Account(msgspec.Struct, frozen=True, array_like=True):
    """The data of a user. A new field also goes into ``_AccountRecord`` and ``_compared``.

    Attributes:
        stamp: The timestamp of the latest change.
        password, token: Their hashes (``api/logins.py``); empty for none. A node generates each token at
            random, so no two users have the same one.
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
        """Return the permissions of this account."""
        grants = ((self.read, Level.READ), (self.write, Level.WRITE), (self.admin, Level.ADMIN))
        return User(self.name, [(pattern, level) for patterns, level in grants for pattern in patterns])


class _AccountRecord(msgspec.Struct, frozen=True, array_like=True):
    """A user on disk and in gossip. This is an array, so new fields come after ``timestamps``, with defaults.

    Older versions of Sadik neither store nor send ``timestamps``.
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
    timestamps: FieldTimestamps | None = None

    @classmethod
    def of(cls, account: Account, timestamps: FieldTimestamps) -> _AccountRecord:
        return cls(**asdict(account), timestamps=timestamps)

    def account(self) -> Account:
        return Account(**{name: getattr(self, name) for name in Account.__struct_fields__})

    def field_timestamps(self) -> FieldTimestamps:
        return timestamps_or_whole(self.timestamps, self.stamp, is_removed=self.removed)


_DECODER: Final = msgspec.msgpack.Decoder(list[_AccountRecord])
_LIMITS: Final = ("requests_per_second", "bytes_max")
_FIELDS: Final = tuple(name for name in Account.__struct_fields__ if name not in ("name", "stamp"))


def check_account(account: Account) -> None:
    """Raise ``InvalidRequest``, or its subclass ``LimitReached``, if a field is out of range."""
    if not re.fullmatch(NAME, account.name):
        raise InvalidRequest("invalid user name: expected 1 to 64 characters (letters, digits or . _ @ + -)")
    if account.name == "default":
        raise InvalidRequest("cannot change the user 'default': it authenticates with the cluster secret")
    if not 0 <= account.stamp < 1 << 64:
        raise InvalidRequest(f"invalid user timestamp: expected a uint64, got {account.stamp}")
    if max(len(account.password), len(account.token)) > _CREDENTIAL_BYTES_MAX:
        raise InvalidRequest(f"credential too long: the limit is {_CREDENTIAL_BYTES_MAX} bytes")
    patterns = (*account.read, *account.write, *account.admin)
    if len(patterns) > GRANTS_MAX:
        raise LimitReached(
            f"too many bucket patterns: got {len(patterns)}, the limit is {GRANTS_MAX} per user"
        )
    for pattern in patterns:
        if not 1 <= len(pattern) <= 255:
            raise InvalidRequest(f"invalid bucket pattern: expected 1 to 255 bytes, got {len(pattern)}")
    for name in _LIMITS:
        check_limit(name, getattr(account, name) or None)


def decode_accounts(data: bytes) -> list[Account]:
    """The records in a ``UserRegistry.export``, including tombstones. Raises ``ProtocolError``."""
    return [record.account() for record in _decode_records(data)]


def _decode_records(data: bytes) -> list[_AccountRecord]:
    try:
        records = _DECODER.decode(data)
        for record in records:
            check_account(record.account())
    except (*DECODE_ERRORS, InvalidRequest) as error:
        raise ProtocolError(f"invalid user table: {error}") from None
    return records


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
        self._timestamps: dict[str, FieldTimestamps] = {}
        self._users: dict[str, User] = {}
        self._tokens: dict[bytes, str] = {}
        self._export = b""
        for name, value in engine.system_items():
            if name.startswith(_PREFIX):
                with reading(self.name):
                    record = msgspec.msgpack.decode(value, type=_AccountRecord)
                    check_account(record.account())
                self._timestamps[record.name] = record.field_timestamps()
                self._index_account(record.account())

    def account(self, name: str) -> Account | None:
        """Return a user's record, or None if the user does not exist or was removed."""
        account = self._accounts.get(name)
        return None if account is None or account.removed else account

    def knows(self, name: str) -> bool:
        """Return True if a user exists, or was removed."""
        return name in self._accounts

    def accounts(self) -> list[Account]:
        """Return all users that have not been removed, sorted by name."""
        return [account for _, account in sorted(self._accounts.items()) if not account.removed]

    def user(self, name: str) -> User | None:
        """Return a user's current permissions, or None if the user does not exist or was removed."""
        return self._users.get(name)

    def of_token(self, token: bytes) -> User | None:
        """Return the user whose ``Account.token``, the hash of a bearer token, equals ``token``."""
        return self._users.get(self._tokens.get(token, ""))

    def overruled(self) -> dict[str, tuple[str, ...]]:
        """Return by user the permission fields that a merge has emptied to keep within ``GRANTS_MAX``."""
        return {
            name: timestamps.overruled
            for name, timestamps in self._timestamps.items()
            if timestamps.overruled
        }

    def put(self, account: Account) -> int:
        """Add, replace or remove a user, and so begin a new incarnation. Returns the engine's ticket.

        Args:
            account: The new record. If necessary, its timestamp is raised above that of the previous version.
        Raises:
            InvalidRequest: A field is out of range.
            LimitReached: There are too many users.
            StorageError: The record cannot be stored.
        """
        known = self._accounts.get(account.name)
        if known is not None and account.stamp <= known.stamp:
            account = replace(account, stamp=known.stamp + 1)
        check_account(account)
        if known is None and len(self._accounts) >= USERS_MAX:
            raise LimitReached(
                f"cannot add a user: the limit of {USERS_MAX} users, including removed ones, is reached"
            )
        return self._store(account, FieldTimestamps.whole(account.stamp, begins_incarnation=True))

    def change(self, known: Account, timestamp: int, changes: Mapping[str, Any]) -> int:
        """Change some fields of a user's current record. Otherwise like ``put``."""
        account = replace(known, stamp=max(timestamp, known.stamp + 1), **changes)
        check_account(account)
        return self._store(account, self._timestamps[account.name].with_change(changes, account.stamp))

    # Gossip.

    def export(self, keys: Iterable[bytes] | None = None) -> bytes:
        """Encode some users, by default all, for ``merge`` on another node."""
        if keys is not None:
            return self._encode([key.decode() for key in keys])
        if not self._export:
            self._export = self._encode(self._accounts)
        return self._export

    def _encode(self, names: Iterable[str]) -> bytes:
        records = [_AccountRecord.of(self._accounts[name], self._timestamps[name]) for name in sorted(names)]
        return msgspec.msgpack.encode(records)

    def merge(self, data: bytes) -> bool:
        """Merge the export of another node; True if anything in it was new.

        Raises:
            ProtocolError: The data is not an export, or has too many users. Nothing is changed.
            StorageError: The engine refused a user. Earlier users stay merged, and the call may be repeated.
        """
        records = _decode_records(data)
        # Nodes that add users at the same time may exceed the limit together.
        if len(self._accounts.keys() | {record.name for record in records}) > 2 * USERS_MAX:
            raise ProtocolError(f"the merged user table would have more than {2 * USERS_MAX} users")
        changed = False
        for record in records:
            merged = self._merged(record)
            if merged != (self._accounts.get(record.name), self._timestamps.get(record.name)):
                self._store(*merged)
                changed = True
        return changed

    def _merged(self, record: _AccountRecord) -> tuple[Account, FieldTimestamps]:
        """Merge another node's record with the local one."""
        remote, remote_timestamps = record.account(), record.field_timestamps()
        if record.name not in self._accounts:
            return remote, remote_timestamps
        local, local_timestamps = self._accounts[record.name], self._timestamps[record.name]
        # An older version has sent no field timestamps, so the newer whole record wins.
        if record.timestamps is None:
            return (remote, remote_timestamps) if _rank(remote) > _rank(local) else (local, local_timestamps)
        timestamp, timestamps, values = merge_versions(
            _version_of(local, local_timestamps), _version_of(remote, remote_timestamps), _limit_grants
        )
        return Account(record.name, timestamp, **values), timestamps

    def _store(self, account: Account, timestamps: FieldTimestamps) -> int:
        encoded = msgspec.msgpack.encode(_AccountRecord.of(account, timestamps))
        ticket = self._engine.system_put(_PREFIX + account.name.encode(), encoded)
        self._timestamps[account.name] = timestamps
        self._index_account(account)
        self.on_change(account.name)
        return ticket

    def _index_account(self, account: Account) -> None:
        """Put a record into the in-memory lookup tables and into the summary that gossip compares."""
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
        self.summary.put(name.encode(), _compared(account))
        self._export = b""


def _compared(account: Account) -> bytes:
    """Encode the fields that gossip compares by digest.

    Nodes of all versions must compute the same digest for the same user. So later fields, such as the limits,
    are appended only if they are set. The field timestamps are left out, because older versions have none.
    """
    credentials = account.password, account.token
    grants = account.read, account.write, account.admin
    row: tuple[object, ...] = (account.name, account.stamp, *credentials, *grants, account.removed)
    if account.requests_per_second or account.bytes_max:
        row += (account.requests_per_second, account.bytes_max)
    return msgspec.msgpack.encode(row)


def _rank(account: Account) -> tuple[int, bytes]:
    """Return the sort key of a version of a user: its timestamp, then its encoding to break ties."""
    return account.stamp, _compared(account)


def _version_of(account: Account, timestamps: FieldTimestamps) -> RecordVersion:
    values = {name: getattr(account, name) for name in _FIELDS}
    return RecordVersion(_rank(account), account.stamp, timestamps, values)


def _limit_grants(values: dict[str, Any]) -> list[str]:
    """Revoke the highest permissions while concurrent changes together exceed ``GRANTS_MAX``.

    Each change was within the limit, but ``check_account`` would reject their merge on every other node, and
    at the next start. Returns the names of the fields that were emptied.
    """
    revoked = []
    for name in ("admin", "write"):
        if values[name] and len(values["read"] + values["write"] + values["admin"]) > GRANTS_MAX:
            values[name] = ()
            revoked.append(name)
    return revoked
