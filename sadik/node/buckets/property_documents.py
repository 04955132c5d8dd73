"""The properties of a bucket as JSON, for HTTP and RESP."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from sadik.decoding import from_json
from sadik.errors import InvalidRequest
from sadik.members.copies import by_site, sites_of
from sadik.node.buckets.registry import BucketProperties
from sadik.settings import Setting


class _Properties(BucketProperties, frozen=True, forbid_unknown_fields=True):
    """Bucket properties as users write them.

    Replica counts by site are a JSON object, and sizes and times may have units. A response also reports
    the use of the bucket's quotas. That ``use`` is ignored here, so that a client can send it back unchanged.
    """

    n: int | dict[str, int] = 3  # type: ignore[assignment]
    ttl_ms: int | str | None = None  # type: ignore[assignment]
    bytes_max: int | str | msgspec.UnsetType | None = msgspec.UNSET  # type: ignore[assignment]
    use: dict[str, int] | msgspec.UnsetType = msgspec.UNSET


_WITH_UNITS: Final = {
    "ttl_ms": Setting("milliseconds", "", low=1, high=3650 * 86_400_000),
    "bytes_max": Setting("bytes", "", low=1, high=1 << 50),
}
_ERROR_PREFIX: Final = "invalid bucket properties"


def decode_changes(body: bytes) -> dict[str, Any]:
    """Decode a document that names some properties. ``with_changes`` checks the names and values."""
    return decode_document(body, dict[str, Any], _ERROR_PREFIX)


def with_changes(known: BucketProperties, changes: Mapping[str, Any]) -> BucketProperties:
    """Return properties with the values of a ``decode_changes`` document. Raises ``InvalidRequest``."""
    if changes.get("partition") is not None and not changes.get("together", known.together):
        raise InvalidRequest("the 'partition' property requires the 'together' property")
    return decode_properties(msgspec.json.encode({**properties_document(known), **changes}))


def decode_properties(body: bytes) -> BucketProperties:
    """Decode the properties of a bucket. Missing ones take their defaults.

    Only texts with units are checked for their range here. ``check_properties`` checks all.
    """
    given = decode_document(body, _Properties, _ERROR_PREFIX)
    n = by_site(given.n) if isinstance(given.n, dict) else given.n
    fields = msgspec.to_builtins(given) | {"n": n}
    fields.pop("use", None)
    for name, setting in _WITH_UNITS.items():
        if isinstance(text := fields.get(name), str):
            try:
                fields[name] = setting.number(text)
            except InvalidRequest as error:
                raise InvalidRequest(f"{_ERROR_PREFIX}: {name} {error}") from None
    return msgspec.convert(fields, BucketProperties)


def properties_document(properties: BucketProperties) -> dict[str, Any]:
    """JSON document that ``decode_properties`` reads."""
    document: dict[str, Any] = msgspec.to_builtins(properties)
    if isinstance(properties.n, str):
        document["n"] = sites_of(properties.n)
    return document


def decode_document[Document](body: bytes, kind: type[Document], error_prefix: str) -> Document:
    """Decode a client's JSON with ``from_json``.

    Raises:
        InvalidRequest: The document is invalid. The message begins with ``error_prefix``.
    """
    try:
        return from_json(body, kind)
    except InvalidRequest as error:
        raise InvalidRequest(f"{error_prefix}: {error}") from None
