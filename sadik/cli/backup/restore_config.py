"""Sends the users and cluster settings of a backup to a node, and reports those that it has left out."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from sadik.api.http.routes.backup_routes import ConfigOrder
from sadik.cli.remote import Document, Remote, RemoteError
from sadik.comms.messages import encode
from sadik.features.access.users import UserRegistry
from sadik.features.cluster_settings import stored_settings
from sadik.plurals import plural
from sadik.storage.engine import Engine
from sadik.storage.memory_engine import MemoryEngine

_NAMES_SHOWN: Final = 20
_OBSTACLES: Final = {
    "no secret": "the cluster has no secret. Start its nodes with --secret-file, and restore again",
    "own users": "the cluster already has users. Use --users to add those of the backup",
    "declined": "--no-users is given",
    "older version": "the node runs an older version. Upgrade it, and restore again",
}


def restore_config(remote: Remote, logs: Sequence[Engine], adds_users: bool | None) -> Document:
    """Merge the users and settings of some logs, and send them to a node.

    Returns a ``RestoredConfig`` document. Raises SadikError.
    """
    users, settings = UserRegistry(MemoryEngine()), stored_settings(logs)
    for log in logs:
        users.merge(UserRegistry(log).export())
    request = ConfigOrder(users.export(), encode(settings), adds_users)
    headers, body = {"Content-Type": "application/json"}, msgspec.json.encode(request)
    try:
        return remote.parsed(
            remote.ask("POST", "/v1/restore/config", headers=headers, body=body, idempotent=True)
        )
    except RemoteError as error:
        if error.document["code"] != "NOROUTE":
            raise
    names = [account.name for account in users.accounts()]
    return {"users_left_out": names, "settings_left_out": [*settings.settings], "obstacle": "older version"}


def config_lines(config: Document) -> Iterator[str]:
    """Name the users and settings that were added."""
    for noun in ("user", "setting"):
        if names := config.get(f"{noun}s_added"):
            yield f"{_named(noun, names)} restored"


def config_warnings(config: Document) -> Iterator[str]:
    """Name the users and settings that do not have the backup's state, and say why."""
    for noun in ("user", "setting"):
        if names := config.get(f"{noun}s_left_out"):
            yield f"{_named(noun, names)} left out: {_OBSTACLES[config['obstacle']]}"
        if names := config.get(f"{noun}s_kept"):
            yield (
                f"{_named(noun, names)} unchanged: the cluster's state differs from the backup's, "
                "and takes precedence"
            )
    if names := config.get("users_removed"):
        yield f"{_named('user', names)} left out: removed from this cluster"


def _named(noun: str, names: Sequence[str]) -> str:
    more = f" and {len(names) - _NAMES_SHOWN:,} more" if len(names) > _NAMES_SHOWN else ""
    return f"{plural(len(names), noun)} {', '.join(names[:_NAMES_SHOWN])}{more}"
