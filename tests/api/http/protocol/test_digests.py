"""Bodies that were corrupted in transit are not stored."""

from __future__ import annotations

import base64
import hashlib

from tests.api.http_harness import Harness, run


def digest(name: str, body: bytes) -> str:
    return base64.b64encode(hashlib.new(name, body).digest()).decode()


def test_bodies_are_compared_with_their_digests() -> None:
    """A body that does not match its digest is not stored; unknown algorithms are ignored."""
    body = b"value"
    valid_headers = [
        {"Content-MD5": digest("md5", body)},
        {"Content-Digest": f"sha-256=:{digest('sha256', body)}:, sha-512=:{digest('sha512', body)}:"},
        {"Repr-Digest": f"sha-512=:{digest('sha512', body)}:"},
        {"Digest": f"SHA-256={digest('sha256', body)},id-crc=1"},
        {"Content-Digest": "blake9=:AAAA:"},
    ]

    async def test(http: Harness) -> None:
        for headers in valid_headers:
            client = await http.connect()
            assert (await client.request("PUT", "/v1/kv/b/k", headers, body)).status == 204
            if "blake9" not in "".join(headers.values()):
                damaged = await client.request("PUT", "/v1/kv/b/other", headers, b"walue")
                assert (damaged.status, damaged.json()["code"]) == (400, "DIGEST")
        assert list(http.coordinator.held) == [(b"b", b"k")]

    run(test)
