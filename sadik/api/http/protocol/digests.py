"""Checks the digests that a client sends with a body, so that a damaged body is not stored.

``Content-Digest`` and ``Repr-Digest`` (RFC 9530), ``Digest`` (RFC 3230) and ``Content-MD5`` are equivalent
here, because bodies are never content-encoded or partial. Unknown algorithms are ignored, as those standards
require.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
from collections.abc import Iterator
from typing import Final

from multidict import CIMultiDictProxy

from sadik.api.http.protocol.problems import ProblemError
from sadik.errors import InvalidRequest

_ALGORITHMS: Final = {"md5": "md5", "sha": "sha1", "sha-256": "sha256", "sha-512": "sha512"}
_FIELDS: Final = ("Content-MD5", "Content-Digest", "Repr-Digest", "Digest")


def check_digests(headers: CIMultiDictProxy[str], body: bytes) -> None:
    """Compare a body with the digests in its request's headers.

    Raises:
        ProblemError: A digest does not match.
        InvalidRequest: A digest of a known algorithm that is not base64.
    """
    for field in _FIELDS:
        if field in headers:
            for algorithm, text in _digests_in(field, headers.getall(field)):
                _check_digest(field, algorithm, text, body)


def _check_digest(field: str, algorithm: str, text: str, body: bytes) -> None:
    try:
        expected = base64.b64decode(text.strip(":"), validate=True)
    except (binascii.Error, ValueError):
        raise InvalidRequest(f"{field} is not a base64-encoded digest") from None
    if hashlib.new(algorithm, body, usedforsecurity=False).digest() != expected:
        raise ProblemError(400, "DIGEST", f"the request body does not match its {field}; nothing was changed")


def _digests_in(field: str, values: list[str]) -> Iterator[tuple[str, str]]:
    if field == "Content-MD5":
        yield from (("md5", text.strip()) for text in values)
        return
    for item in ",".join(values).split(","):
        name, _, text = item.strip().partition("=")
        if (algorithm := _ALGORITHMS.get(name.lower())) is not None:
            yield algorithm, text.partition(";")[0].strip()
