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
_FIELDS: Final = ("Content-Digest", "Repr-Digest", "Digest")


def check_digests(headers: CIMultiDictProxy[str], body: bytes) -> None:
    """Compare a body with the digests in its request's headers.

    Raises:
        ProblemError: A digest does not match.
        InvalidRequest: A digest of a known algorithm that is not base64.
    """
    for field, algorithm, text in _digests_in(headers):
        try:
            expected = base64.b64decode(text.strip(":"), validate=True)
        except (binascii.Error, ValueError):
            raise InvalidRequest(f"{field} is not a base64-encoded digest") from None
        if hashlib.new(algorithm, body, usedforsecurity=False).digest() != expected:
            detail = f"the request body does not match its {field}; nothing was changed"
            raise ProblemError(400, "DIGEST", detail)


def _digests_in(headers: CIMultiDictProxy[str]) -> Iterator[tuple[str, str, str]]:
    for text in headers.getall("Content-MD5", ()):
        yield "Content-MD5", "md5", text.strip()
    for field in _FIELDS:
        for item in ",".join(headers.getall(field)).split(",") if field in headers else ():
            name, _, text = item.strip().partition("=")
            if (algorithm := _ALGORITHMS.get(name.lower())) is not None:
                yield field, algorithm, text.partition(";")[0].strip()
