"""The user table: what it stores, what it refuses, and that all nodes converge."""

from __future__ import annotations

from unittest.mock import ANY

import msgspec
import pytest

from sadik.errors import CorruptRecord, InvalidRequest, LimitReached, ProtocolError
from sadik.features.access import users
from sadik.features.access.permissions import Level
from sadik.features.access.users import Account, UserRegistry
from sadik.storage.memory_engine import MemoryEngine


def test_user_table_converges_in_any_merge_order() -> None:
    """The version with the greater timestamp wins as a whole, and a removed user stays removed."""
    versions = [
        Account("ann", 3, b"x", read=(b"a",)),
        Account("ann", 5, removed=True),
        Account("ann", 4, b"y", token=b"t"),
        Account("bob", 1, token=b"u"),
    ]
    sources = []
    for account in versions:
        sources.append(UserRegistry(MemoryEngine()))
        sources[-1].put(account)
    exports = []
    for order in ((0, 1, 2, 3), (3, 2, 1, 0), (1, 3, 0, 2)):
        engine = MemoryEngine()
        table = UserRegistry(engine)
        for number in order:
            table.merge(sources[number].export())
        assert not table.merge(sources[1].export())
        assert table.account("ann") is None
        assert table.of_token(b"t") is None
        assert [account.name for account in table.accounts()] == ["bob"]
        exports.append((table.export(), table.summary.digest()))
        assert UserRegistry(engine).export() == table.export()
        with pytest.raises(ProtocolError):
            table.merge(b"\x91\x92\xa1 \x01")
    assert len(set(exports)) == 1


@pytest.mark.parametrize(
    ("account", "reason"),
    [
        (Account("", 1), "1 to 64 characters"),
        (Account("a b", 1), "1 to 64 characters"),
        (Account("ann\n", 1), "1 to 64 characters"),
        (Account("a" * 65, 1), "1 to 64 characters"),
        (Account("default", 1), "'default'"),
        (Account("ann", 1 << 64), "uint64"),
        (Account("ann", 1, password=bytes(257)), "credential"),
        (Account("ann", 1, token=bytes(257)), "credential"),
        (Account("ann", 1, read=(b"",)), "bucket pattern"),
        (Account("ann", 1, admin=(b"b" * 256,)), "bucket pattern"),
        (
            Account("ann", 1, read=(b"a",) * 200, write=(b"b",) * 57),
            "bucket patterns: got 257, the limit is 256",
        ),
    ],
)
def test_invalid_account_is_refused_and_nothing_is_stored(account: Account, reason: str) -> None:
    engine = MemoryEngine()
    table = UserRegistry(engine)
    with pytest.raises((InvalidRequest, LimitReached), match=reason):
        table.put(account)
    assert table.accounts() == []
    assert list(engine.system_items()) == []


def test_change_wins_although_the_clock_went_back() -> None:
    """A new password must not lose to the old one."""
    table = UserRegistry(MemoryEngine())
    table.put(Account("ann", 100, b"old", token=b"t", read=(b"a",)))
    table.put(Account("ann", 50, b"new", write=(b"b",)))
    found = table.account("ann")
    assert found is not None
    assert (found.stamp, found.password) == (101, b"new")
    assert table.of_token(b"t") is None
    user = table.user("ann")
    assert user is not None
    assert (user.level(b"a"), user.level(b"b")) == (Level.NONE, Level.WRITE)


def test_full_table_accepts_changes_but_no_new_users(monkeypatch: pytest.MonkeyPatch) -> None:
    """Removed users count, as absent nodes must learn of them. Users that other nodes accepted are still
    merged."""
    monkeypatch.setattr(users, "USERS_MAX", 2)
    table, other = UserRegistry(MemoryEngine()), UserRegistry(MemoryEngine())
    table.put(Account("ann", 1))
    table.put(Account("bob", 1, removed=True))
    with pytest.raises(LimitReached, match="2 users"):
        table.put(Account("eve", 1))
    table.put(Account("ann", 2, b"new"))
    other.put(Account("eve", 1))
    other.put(Account("joe", 1))
    assert table.merge(other.export())
    assert [account.name for account in table.accounts()] == ["ann", "eve", "joe"]
    fifth = UserRegistry(MemoryEngine())
    fifth.put(Account("zoe", 1))
    with pytest.raises(ProtocolError, match="more than 4 users"):
        table.merge(fifth.export())


def test_list_with_one_bad_account_changes_nothing() -> None:
    good, table = UserRegistry(MemoryEngine()), UserRegistry(MemoryEngine())
    good.put(Account("ann", 1))
    with pytest.raises(ProtocolError, match="'default'"):
        table.merge(b"\x92" + good.export()[1:] + b"\x92\xa7default\x01")
    assert table.accounts() == []


def test_subscribers_are_notified_of_local_and_merged_changes() -> None:
    """The user's open connections keep their permissions until this notification."""
    local, remote, notified = UserRegistry(MemoryEngine()), UserRegistry(MemoryEngine()), []
    local.on_change.subscribe(notified.append)
    remote.put(Account("bob", 1))
    local.put(Account("ann", 1))
    local.merge(remote.export())
    local.merge(remote.export())
    assert notified == ["ann", "bob"]


def test_account_at_the_limits_is_accepted() -> None:
    table = UserRegistry(MemoryEngine())
    account = Account("a" * 64, 0, bytes(256), bytes(256), read=(b"b" * 255,) * 256)
    table.put(account)
    assert table.accounts() == [account]


def test_a_stored_account_that_is_out_of_range_is_corrupt() -> None:
    engine = MemoryEngine()
    engine.system_put(b"user:default", msgspec.msgpack.encode(Account("default", 1)))
    with pytest.raises(CorruptRecord, match="'default'"):
        UserRegistry(engine)


def two_tables_with(account: Account) -> tuple[UserRegistry, UserRegistry]:
    first, second = UserRegistry(MemoryEngine()), UserRegistry(MemoryEngine())
    first.put(account)
    second.merge(first.export())
    return first, second


def change(table: UserRegistry, timestamp: int, **fields: object) -> None:
    table.change(table.account("ann"), timestamp, fields)


def exchange(first: UserRegistry, second: UserRegistry) -> Account | None:
    """Merge both ways, and return the user without its timestamp."""
    exports = second.export(), first.export()
    for table, export in zip((first, second), exports, strict=True):
        table.merge(export)
    assert (first.export(), first.summary.digest()) == (second.export(), second.summary.digest())
    account = first.account("ann")
    return account and msgspec.structs.replace(account, stamp=0)


def as_earlier_version(table: UserRegistry) -> bytes:
    return msgspec.msgpack.encode([row[:-1] for row in msgspec.msgpack.decode(table.export())])


def test_a_stale_node_does_not_bring_back_revoked_permissions_or_old_credentials() -> None:
    first, stale = two_tables_with(Account("ann", 1, b"old", b"t", write=(b"pay",)))
    change(first, 10, write=(), password=b"new", token=b"u")
    change(stale, 20, requests_per_second=5)
    assert exchange(first, stale) == Account("ann", 0, b"new", b"u", requests_per_second=5)
    assert stale.of_token(b"t") is None


@pytest.mark.parametrize("successor", [None, Account("ann", 15, b"other")])
def test_stale_changes_affect_neither_a_removed_user_nor_its_successor(successor: Account | None) -> None:
    first, stale = two_tables_with(Account("ann", 1, b"old"))
    first.put(Account("ann", 10, removed=True))
    if successor:
        first.put(successor)
    change(stale, 20, admin=(b"*",))
    assert exchange(first, stale) == (successor and msgspec.structs.replace(successor, stamp=0))


def test_the_field_timestamps_of_a_user_survive_a_restart() -> None:
    engine, (first, second) = MemoryEngine(), two_tables_with(Account("ann", 1))
    change(first, 20, read=(b"a",))
    change(second, 10, write=(b"b",))
    UserRegistry(engine).merge(first.export())
    assert exchange(UserRegistry(engine), second) == Account("ann", 0, read=(b"a",), write=(b"b",))


def test_a_change_is_checked_and_wins_although_the_clock_went_back() -> None:
    first, second = two_tables_with(Account("ann", 100, b"old"))
    with pytest.raises(InvalidRequest, match="pattern"):
        change(first, 50, read=(b"",))
    change(first, 50, password=b"new")
    assert exchange(first, second) == Account("ann", 0, b"new")


@pytest.mark.parametrize(
    ("reads", "admins", "revoked"), [(128, 0, ()), (127, 2, ("admin",)), (129, 0, ("write",))]
)
def test_concurrent_grants_past_the_limit_lose_the_highest_permissions(reads, admins, revoked) -> None:
    first, second = two_tables_with(Account("ann", 1))
    grants = {"read": (b"r",) * reads, "admin": (b"a",) * admins}
    change(first, 10, **grants)
    change(second, 20, write=(b"w",) * 128)
    expected = grants | {"write": (b"w",) * 128} | dict.fromkeys(revoked, ())
    assert exchange(first, second) == Account("ann", 0, **expected)
    assert first.overruled() == ({"ann": revoked} if revoked else {})


def test_a_user_from_an_earlier_version_wins_or_loses_as_a_whole() -> None:
    current, earlier = two_tables_with(Account("ann", 1))
    change(current, 10, read=(b"a",))
    change(earlier, 5, write=(b"b",))
    assert not current.merge(as_earlier_version(earlier))
    change(earlier, 20, bytes_max=5)
    assert current.merge(as_earlier_version(earlier))
    assert current.account("ann") == earlier.account("ann")
    assert current.summary.digest() == earlier.summary.digest()


def test_a_removal_by_an_earlier_version_is_final() -> None:
    (first, stale), earlier = two_tables_with(Account("ann", 1)), UserRegistry(MemoryEngine())
    earlier.put(Account("ann", 10, removed=True))
    first.merge(as_earlier_version(earlier))
    change(stale, 20, admin=(b"*",))
    assert exchange(first, stale) is None
    assert users.decode_accounts(first.export()) == [Account("ann", ANY, removed=True)]
