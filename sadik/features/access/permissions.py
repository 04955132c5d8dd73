"""Access levels on buckets, and the permissions that commands and HTTP routes require.

A user is granted a ``Level`` per bucket name or prefix (``users.py``). Each command and route requires a
``Permission``. The node that the client is connected to checks it with ``User.may``, in
``commands/execution/admission.py`` and ``api/http/application.py``.

A spare bucket is an internal bucket that holds keys of another: in a conversion of an older release, or the
late writes after one (``features/conversions``). No client may access one, because a pattern that matches its
name says nothing about the bucket that the keys belong to.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum, IntEnum
from typing import Final

from sadik.errors import InvalidRequest
from sadik.node.buckets.bucket import SPARE_PREFIX

ALL_BUCKETS: Final = b"*"


class Level(IntEnum):
    """A user's access to a bucket. Each level includes the lower ones."""

    NONE = 0
    READ = 1
    WRITE = 2
    ADMIN = 3


class Permission(Enum):
    """The access that a request requires: a level on its own bucket, or on all buckets.

    Attributes:
        text: The action, as error messages name it.
        everywhere: The level is required on all buckets.
    """

    PUBLIC = ("connect", Level.NONE, False)
    """Requires nothing, not even a log-in."""
    AUTHENTICATED = ("log in", Level.NONE, False)
    """Requires a log-in, but no access to any bucket. The interfaces check that, and not ``may``."""
    READ = ("read", Level.READ, False)
    WRITE = ("write", Level.WRITE, False)
    ADMIN = ("administer", Level.ADMIN, False)
    READ_ALL = ("read all buckets", Level.READ, True)
    WRITE_ALL = ("write all buckets", Level.WRITE, True)
    OPERATE = ("administer the cluster", Level.ADMIN, True)

    def __init__(self, text: str, level: Level, everywhere: bool) -> None:
        self.text = text
        self.level = level
        self.everywhere = everywhere


class User:
    """A snapshot of a user's permissions, in a form that is fast to check.

    Args:
        grants: Names of buckets, or prefixes that end in ``*``, each with a level.
    Attributes:
        everywhere: The level on all buckets.
    """

    __slots__ = ("_names", "_prefixes", "everywhere", "name")

    def __init__(self, name: str, grants: Iterable[tuple[bytes, Level]]) -> None:
        self.name = name
        self._names: dict[bytes, Level] = {}
        self._prefixes: dict[bytes, Level] = {}
        for pattern, level in grants:
            levels = self._prefixes if pattern.endswith(b"*") else self._names
            name_or_prefix = pattern.removesuffix(b"*")
            levels[name_or_prefix] = max(level, levels.get(name_or_prefix, Level.NONE))
        # The pattern `*` is the empty prefix.
        self.everywhere = self._prefixes.get(b"", Level.NONE)

    def level(self, bucket: bytes) -> Level:
        """Return the user's level on a bucket. No user has access to a spare bucket."""
        if bucket.startswith(SPARE_PREFIX):
            return Level.NONE
        level = max(self.everywhere, self._names.get(bucket, Level.NONE))
        for prefix, granted in self._prefixes.items():
            if granted > level and bucket.startswith(prefix):
                level = granted
        return level

    def may(self, permission: Permission, bucket: bytes = b"") -> bool:
        """Return True if the user has a permission. ``bucket`` is ignored for cluster-wide permissions."""
        return (self.everywhere if permission.everywhere else self.level(bucket)) >= permission.level

    def refusal(self, permission: Permission, bucket: bytes) -> str:
        """Return the error message for a permission that the user lacks."""
        what = permission.text
        if not permission.everywhere:
            what += f" bucket '{bucket.decode('latin-1')}'"
        return f"user '{self.name}' may not {what}"


def refuse_spare(bucket: bytes) -> None:
    """Raise ``InvalidRequest`` if a client has named a spare bucket."""
    if bucket.startswith(SPARE_PREFIX):
        raise InvalidRequest(
            f"bucket names that begin with {SPARE_PREFIX.decode()} are reserved for conversions"
        )


OPERATOR: Final = User("default", [(ALL_BUCKETS, Level.ADMIN)])
"""The user of clients that know the cluster's secret, and of all clients if there is no secret."""
