"""Parses a request target into route, bucket and key, and percent-encodes names for responses.

Buckets and keys are arbitrary bytes. The raw target is first split at ``/`` and then percent-decoded once, so
that ``%2F``, ``%00`` and ``%FF`` arrive as the bytes that they encode (a path decoded by a library loses
them). Everything after the bucket is the key: a bare ``/`` is part of the key, ``+`` is a plus sign, and
nothing is normalised. In JSON, names appear percent-encoded, ready for use in a path.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from enum import Enum
from typing import Final, NamedTuple
from urllib.parse import quote_from_bytes, unquote_to_bytes

from sadik.api.http.protocol.limits import BUCKET_BYTES_MAX, KEY_BYTES_MAX
from sadik.api.http.protocol.problems import ProblemError
from sadik.errors import InvalidRequest
from sadik.features.access.permissions import Permission

_BAD_ESCAPE: Final = re.compile(rb"%(?![0-9A-Fa-f]{2})")
_ABSOLUTE: Final = re.compile(rb"https?://[^/?#]*", re.IGNORECASE)
_PARAMETERS_MAX: Final = 16


def _read(permission: Permission) -> dict[str, Permission]:
    return {"GET": permission, "HEAD": permission}


_ANY_USER_READS: Final = _read(Permission.ANYONE)
_OPERATE: Final = {"POST": Permission.OPERATE}
_KEY: Final = _read(Permission.READ) | {"DELETE": Permission.WRITE}


class Route(Enum):
    """A route: its path template, and the permission that each of its methods requires."""

    INDEX = ("/", _ANY_USER_READS)
    DASHBOARD = ("/dashboard/{file}", _read(Permission.STRANGER))
    HEALTH = ("/health", _read(Permission.STRANGER))
    READY = ("/ready", _read(Permission.STRANGER))
    METRICS = ("/metrics", _ANY_USER_READS)
    OPENAPI = ("/openapi.json", _ANY_USER_READS)
    STATUS = ("/v1/status", _ANY_USER_READS)
    OVERVIEW = ("/v1/overview", _read(Permission.READ_ALL))
    HISTORY = ("/v1/history", _read(Permission.READ_ALL))
    CAN_STOP = ("/v1/can-stop", _ANY_USER_READS)
    MEMBERS = ("/v1/members", _ANY_USER_READS)
    REMOVE = ("/v1/members/remove", _OPERATE)
    LAYOUT = ("/v1/layout", _ANY_USER_READS)
    TOKENS = ("/v1/layout/tokens", _ANY_USER_READS)
    PLAN = ("/v1/layout/plan", _ANY_USER_READS)
    STAGE = ("/v1/layout/stage", _OPERATE | {"DELETE": Permission.OPERATE})
    COMMIT = ("/v1/layout/commit", _OPERATE)
    MOVES = ("/v1/moves", _ANY_USER_READS | _OPERATE)
    HINTS = ("/v1/hints", _ANY_USER_READS)
    HINTS_WAIT = ("/v1/hints/wait", _OPERATE)
    REPAIR = ("/v1/repair", _ANY_USER_READS | _OPERATE)
    LEAVE = ("/v1/leave", _OPERATE)
    LINKS = ("/v1/links", _OPERATE)
    CHECKPOINTS = ("/v1/checkpoints", _read(Permission.OPERATE) | _OPERATE | {"DELETE": Permission.OPERATE})
    RESTORE = ("/v1/restore", _OPERATE)
    RESTORE_CONFIG = ("/v1/restore/config", _OPERATE)
    TRACE = ("/v1/trace", _read(Permission.OPERATE) | _OPERATE | {"DELETE": Permission.OPERATE})
    LINES = (
        "/v1/lines/{bucket}",
        _read(Permission.READ) | {"POST": Permission.WRITE, "DELETE": Permission.WRITE},
    )
    USERS = ("/v1/users", _read(Permission.OPERATE) | _OPERATE)
    BUCKETS = ("/v1/buckets", _ANY_USER_READS)
    BUCKET = (
        "/v1/buckets/{bucket}",
        _read(Permission.READ) | dict.fromkeys(("PUT", "PATCH", "DELETE"), Permission.ADMIN),
    )
    CONVERSION = ("/v1/conversions/{bucket}", {"DELETE": Permission.ADMIN})
    KEYS = ("/v1/kv/{bucket}", _read(Permission.READ))
    VALUE = ("/v1/kv/{bucket}/{key}", _KEY | {"PUT": Permission.WRITE})
    COUNTER = ("/v1/counters/{bucket}/{key}", _KEY | {"POST": Permission.WRITE})
    SET = ("/v1/sets/{bucket}/{key}", _KEY | {"POST": Permission.WRITE})
    HASH = ("/v1/hashes/{bucket}/{key}", _KEY | {"POST": Permission.WRITE})
    SORTED_SET = ("/v1/sorted-sets/{bucket}/{key}", _KEY | {"POST": Permission.WRITE})
    LIST = ("/v1/lists/{bucket}/{key}", _KEY | {"POST": Permission.WRITE})

    def __init__(self, template: str, methods: Mapping[str, Permission]) -> None:
        self.template = template
        self.methods = methods


DATA_ROUTES: Final = (
    *(Route.LINES, Route.KEYS, Route.VALUE),
    *(Route.COUNTER, Route.SET, Route.HASH, Route.SORTED_SET, Route.LIST),
)
"""Routes whose requests count against the quotas of users and buckets."""


class Target(NamedTuple):
    """A resolved request target.

    ``bucket`` and ``key`` are empty if the route has none. For a file of the dashboard, ``key`` is the file's
    name.
    """

    route: Route
    bucket: bytes
    key: bytes
    query: bytes


_FIXED_ROUTES: Final = {route.template.encode(): route for route in Route if "{" not in route.template}
_BUCKET_ROUTES: Final = {
    b"/v1/buckets/": Route.BUCKET,
    b"/v1/lines/": Route.LINES,
    b"/v1/conversions/": Route.CONVERSION,
}
_DASHBOARD: Final = b"/dashboard/"
_KEY_ROUTES: Final = {
    route.template.partition("{")[0].encode(): route for route in Route if route.template.endswith("/{key}")
}
"""The routes for single keys, by the part of their path before the bucket."""


def resolve(target: bytes) -> Target:
    """Find the route of a request target, in origin form or absolute form.

    Raises:
        ProblemError: 404 for a path without a route.
        InvalidRequest: A broken percent-escape, a fragment, or a name of a length that is not allowed.
    """
    if (absolute := _ABSOLUTE.match(target)) is not None:
        target = target[absolute.end() :]
        if not target.startswith(b"/"):
            target = b"/" + target
    if b"#" in target:
        raise InvalidRequest("a '#' in a request target must be escaped as %23")
    path, _, query = target.partition(b"?")
    if (route := _FIXED_ROUTES.get(path)) is not None:
        return Target(route, b"", b"", query)
    prefix = path[: path.find(b"/", len(b"/v1/")) + 1]
    if (key_route := _KEY_ROUTES.get(prefix)) is not None:
        raw_bucket, slash, raw_key = path[len(prefix) :].partition(b"/")
        if slash or (raw_bucket and key_route is Route.VALUE):
            bucket = _name(raw_bucket, "bucket", BUCKET_BYTES_MAX)
            if not slash:
                return Target(Route.KEYS, bucket, b"", query)
            if not raw_key:
                raise InvalidRequest(f"the key is empty; {Route.KEYS.template} without a last / lists keys")
            return Target(key_route, bucket, _name(raw_key, "key", KEY_BYTES_MAX), query)
    elif path.startswith(_DASHBOARD):
        return Target(Route.DASHBOARD, b"", path[len(_DASHBOARD) :], query)
    elif (bucket_route := _BUCKET_ROUTES.get(prefix)) is not None:
        raw_bucket = path[len(prefix) :]
        if raw_bucket and b"/" not in raw_bucket:
            return Target(bucket_route, _name(raw_bucket, "bucket", BUCKET_BYTES_MAX), b"", query)
    detail = f"no such path; a value is at {Route.VALUE.template}, and / and /openapi.json name the others"
    raise ProblemError(404, "NOROUTE", detail)


def unescape(raw: bytes) -> bytes:
    """Percent-decode once.

    Raises:
        InvalidRequest: A ``%`` without two hexadecimal digits.
    """
    if b"%" not in raw:
        return raw
    if (bad := _BAD_ESCAPE.search(raw)) is not None:
        raise InvalidRequest(f"broken percent-escape at byte {bad.start()} of a name or parameter")
    return unquote_to_bytes(raw)


def escape(name: bytes) -> str:
    """A name as one path segment, percent-encoded but for unreserved characters; inverse of ``unescape``.

    The dots of ``.`` and ``..`` are encoded, too: clients resolve such segments away.
    """
    return quote_from_bytes(name, safe="") if name not in (b".", b"..") else "%2E" * len(name)


def parse_query(query: bytes) -> list[tuple[str, str]]:
    """Name and value of each parameter, in order; one without ``=`` has an empty value.

    Raises:
        InvalidRequest: A broken escape, text that is not UTF-8, or too many parameters.
    """
    parts = [part for part in query.split(b"&") if part]
    if len(parts) > _PARAMETERS_MAX:
        raise InvalidRequest(f"more than {_PARAMETERS_MAX} query parameters")
    pairs: list[tuple[str, str]] = []
    for part in parts:
        name, _, value = part.partition(b"=")
        try:
            pairs.append((unescape(name).decode(), unescape(value).decode()))
        except UnicodeDecodeError:
            raise InvalidRequest("a query parameter is not UTF-8") from None
    return pairs


def _name(raw: bytes, what: str, bytes_max: int) -> bytes:
    name = unescape(raw)
    if not 1 <= len(name) <= bytes_max:
        raise InvalidRequest(f"a {what} is 1 to {bytes_max} bytes, not {len(name)}")
    return name
