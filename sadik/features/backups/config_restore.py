"""Restores the users and the cluster settings of a backup, without overwriting existing ones.

If the cluster has users of its own, the backup's users are added only if the operator asks for it, because
they would gain access to the cluster's data. Users that equal the backup's do not count as the cluster's own,
so an interrupted restore can continue.

Restored records get the timestamp 0, so any change that gossip has not brought to this node yet wins over
them. The backup's tombstones of removed users are restored whenever its users are, so an older backup cannot
bring those users back later.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal, TypedDict

from msgspec.structs import replace

from sadik.errors import InvalidRequest, ProtocolError
from sadik.features.access.users import Account, UserRegistry, decode_accounts
from sadik.features.cluster_settings import ClusterSettings, decode_settings
from sadik.node.node import Node

Obstacle = Literal["", "no secret", "own users", "declined"]


class RestoredConfig(TypedDict):
    """Outcome of the restore of users and settings, as lists of names.

    Attributes:
        users_kept: Users that the restore has left as they are here, although the backup has other
            credentials, permissions or limits for them, or has them as removed.
        users_removed: Users of the backup that were removed here, and that the restore has left removed.
        users_left_out: Users that the cluster lacks, and that were not added because of ``obstacle``.
        settings_kept: Settings that have another value here.
    """

    users_added: list[str]
    users_kept: list[str]
    users_removed: list[str]
    users_left_out: list[str]
    obstacle: Obstacle
    settings_added: list[str]
    settings_kept: list[str]


class ConfigRestorer:
    """Adds users and settings to the cluster.

    Args:
        has_secret: Clients must log in. Without a secret, users can be neither used nor removed.
    """

    def __init__(
        self, node: Node, users: UserRegistry, settings: ClusterSettings, *, has_secret: bool
    ) -> None:
        self._members, self._sync = node.members, node.sync
        self._users, self._settings, self._has_secret = users, settings, has_secret

    async def restore(self, users: bytes, settings: bytes, adds_users: bool | None) -> RestoredConfig:
        """Add the users and settings that the cluster has never had.

        Args:
            users, settings: The backup's tables, as gossip encodes them.
            adds_users: True adds the users, False does not, and None adds them only to a cluster that has
                none of its own.
        Raises:
            InvalidRequest: A table cannot be read. Nothing was changed.
            LimitReached, StorageError: Not all records could be stored. The call may be repeated.
        """
        try:
            backed_up = {account.name: replace(account, stamp=0) for account in decode_accounts(users)}
            values = {name: value for name, (_, value) in decode_settings(settings).items()}
        except ProtocolError as error:
            raise InvalidRequest(str(error)) from None
        # Learn of all users first, so that none that was added or removed on another node counts as unknown.
        await self._members.gossip_with_all()
        own_users = [
            account.name
            for account in self._users.accounts()
            if replace(account, stamp=0) != backed_up.get(account.name)
        ]
        unknown = [account for account in backed_up.values() if not self._users.knows(account.name)]
        known = [name for name in _live(backed_up.values()) if self._users.knows(name)]
        removed = [name for name in known if self._users.account(name) is None]
        obstacle = self._obstacle(adds_users, has_own=bool(own_users))
        if unknown and not obstacle:
            # Each `put` returns a ticket, and the sync of the last one covers all.
            await self._sync.secure(max(map(self._users.put, unknown)))
        settings_added = await self._settings.add_missing(values)
        await self._members.gossip_with_all()
        return RestoredConfig(
            users_added=[] if obstacle else _live(unknown),
            users_kept=[name for name in own_users if name in backed_up],
            users_removed=removed,
            users_left_out=_live(unknown) if obstacle else [],
            obstacle=obstacle,
            settings_added=settings_added,
            settings_kept=[name for name, value in values.items() if self._settings.get(name) != value],
        )

    def _obstacle(self, adds_users: bool | None, *, has_own: bool) -> Obstacle:
        """Return the reason why no users may be added, or an empty string if they may."""
        if adds_users is False:
            return "declined"
        if not self._has_secret:
            return "no secret"
        return "own users" if has_own and not adds_users else ""


def _live(accounts: Iterable[Account]) -> list[str]:
    """Return the names of the accounts that are not tombstones."""
    return [account.name for account in accounts if not account.removed]
