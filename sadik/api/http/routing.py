"""Resolves a request target to its route (``endpoints.py``), bucket and key.

Buckets and keys are arbitrary bytes. The raw target is first split at ``/`` and then percent-decoded once, so
that ``%2F``, ``%00`` and ``%FF`` arrive as the bytes that they encode (a path decoded by a library loses
them). Everything after the bucket is the key: a bare ``/`` is part of the key, ``+`` is a plus sign, and
nothing is normalised.
"""

from __future__ import annotations

import re
from typing import Final

import msgspec

from sadik.api.http.endpoints import Route
from sadik.api.http.protocol.limits import BUCKET_BYTES_MAX, KEY_BYTES_MAX
from sadik.api.http.protocol.paths import unescape
from sadik.api.http.protocol.problems import ProblemError
from sadik.errors import InvalidRequest


class Target(msgspec.Struct, frozen=True):
    """A resolved request target.

    ``bucket`` and ``key`` are empty if the route has none. For a file of the dashboard, ``key`` is the file's
    name.
    """

    route: Route
    bucket: bytes
    key: bytes
    query: bytes


def _by_prefix(ending: str) -> dict[bytes, Route]:
    """The routes whose templates have this ending, by the part of their path before the bucket."""
    return {
        route.template.partition("{")[0].encode(): route for route in Route if route.template.endswith(ending)
    }


_ABSOLUTE: Final = re.compile(rb"https?://[^/?#]*", re.IGNORECASE)
_HASH: Final = ord("#")
_FIXED_ROUTES: Final = {route.template.encode(): route for route in Route if "{" not in route.template}
_BUCKET_ROUTES: Final = _by_prefix("/{bucket}")
_KEY_ROUTES: Final = _by_prefix("/{key}")
_DASHBOARD: Final = Route.DASHBOARD.template.partition("{")[0].encode()


def resolve(target: bytes) -> Target:
    """Find the route of a request target, in origin form or absolute form.

    Raises:
        ProblemError: 404 for a path without a route.
        InvalidRequest: A broken percent-escape, a fragment, or a name of a length that is not allowed.
    """
    if not target.startswith(b"/") and (absolute := _ABSOLUTE.match(target)) is not None:
        target = target[absolute.end() :]
        if not target.startswith(b"/"):
            target = b"/" + target
    if _HASH in target:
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
                raise InvalidRequest("the key is empty; to list keys, omit the trailing slash")
            return Target(key_route, bucket, _name(raw_key, "key", KEY_BYTES_MAX), query)
    elif path.startswith(_DASHBOARD):
        return Target(Route.DASHBOARD, b"", path[len(_DASHBOARD) :], query)
    elif (bucket_route := _BUCKET_ROUTES.get(prefix)) is not None:
        raw_bucket = path[len(prefix) :]
        if raw_bucket and b"/" not in raw_bucket:
            return Target(bucket_route, _name(raw_bucket, "bucket", BUCKET_BYTES_MAX), b"", query)
    detail = f"no such path; values are at {Route.VALUE.template}, and /openapi.json lists all paths"
    raise ProblemError(404, "NOROUTE", detail)


def _name(raw: bytes, what: str, bytes_max: int) -> bytes:
    name = unescape(raw)
    if not 1 <= len(name) <= bytes_max:
        raise InvalidRequest(f"a {what} must be 1 to {bytes_max} bytes long, not {len(name)}")
    return name
