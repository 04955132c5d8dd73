"""``Client``, the entry point: a session that owns the connections, and shares them with other sessions."""

from __future__ import annotations

import os
import ssl
from collections.abc import Iterable
from types import TracebackType
from typing import Any, Final, Self

import msgspec

from sadik.arguments import as_bytes, several
from sadik.client.answers import MAYBE_APPLIED
from sadik.client.cluster import Cluster, Operation, Statistics
from sadik.client.connection import Handshake
from sadik.client.limits import Limits
from sadik.client.login import Login, split_login
from sadik.client.replies import encode
from sadik.client.session import Session
from sadik.decoding import DECODE_ERRORS
from sadik.env.certificates import client_context
from sadik.env.entropy import Entropy, SystemEntropy
from sadik.env.tracebacks import copy_error
from sadik.errors import InvalidRequest, ProtocolError
from sadik.kernels import digest
from sadik.settings import Address

_BUCKET_BYTES_MAX: Final = 255


class Client(Session):
    """A client for one bucket of a cluster. It is a ``Session`` itself, and can make further ones.

        async with Client(["127.0.0.1:7379"]) as client:
            await client.put("greeting", b"hello")

    Args:
        addresses: Seed nodes, as ``HOST:PORT`` or ``redis://HOST:PORT`` of their Redis port. The client
            discovers the other nodes through them. ``rediss://`` enables TLS for all nodes. A URL may also
            carry the next three arguments: ``redis://USER~BUCKET:SECRET@HOST:PORT``.
        bucket: 1 to 255 bytes; text stands for its UTF-8. The Redis database ``n`` is bucket ``n``.
        user: The name of the user.
        secret: The user's password. The password of ``default`` is the cluster's secret.
        tls: The file of the CA that has signed the nodes' certificates, or an ``ssl.SSLContext`` for further
            settings, such as a certificate of the client. By default ``rediss://`` trusts the CAs of the
            system.
        monotonic: Enforce monotonic reads: a read that is older than what its session has already seen is
            retried, and finally raises ``StaleRead``.
        entropy: The source of randomness, for backoff jitter and for the choice of nodes.
    Raises:
        InvalidRequest: No address, or a malformed one; or a file without a CA's certificate.
    """

    def __init__(
        self,
        addresses: Iterable[str | Address],
        *,
        bucket: bytes | str = b"0",
        user: str = "default",
        secret: bytes | str | None = None,
        tls: str | os.PathLike[str] | ssl.SSLContext | None = None,
        monotonic: bool = True,
        limits: Limits | None = None,
        entropy: Entropy | None = None,
    ) -> None:
        password = None if secret is None else as_bytes(secret, "a secret")
        login = Login(as_bytes(user, "a user"), password, as_bytes(bucket, "a bucket"))
        given: list[str | Address] = []
        for entry in several(addresses, "addresses"):
            address, url_login = split_login(entry) if isinstance(entry, str) else (entry, Login())
            given.append(address)
            login = login.also(url_login)
        seeds = [_seed(seed_address) for seed_address in given]
        if not seeds:
            raise InvalidRequest("at least one node address is required")
        name = login.bucket
        if not 1 <= len(name) <= _BUCKET_BYTES_MAX:
            raise InvalidRequest(f"a bucket name must be 1 to {_BUCKET_BYTES_MAX} bytes, not {len(name)}")
        if tls is None and any(
            isinstance(seed_address, str) and _is_secure(seed_address) for seed_address in given
        ):
            tls = client_context(None)
        elif isinstance(tls, str | os.PathLike):
            tls = client_context(os.fspath(tls))
        elif not isinstance(tls, ssl.SSLContext | None):
            raise InvalidRequest(f"tls must be a file name or an ssl.SSLContext, not {type(tls).__name__}")
        if b"~" in login.user:
            raise InvalidRequest("a user name must not contain ~; pass the bucket in the `bucket` argument")
        if login.user != b"default" and login.secret is None:
            raise InvalidRequest("a user needs a password: pass it in the `secret` argument")
        greeting = Handshake(name, login.secret, tls, login.user)
        if not isinstance(limits, Limits | None):
            raise InvalidRequest(f"limits must be a Limits object, not {type(limits).__name__}")
        cluster = Cluster(seeds, greeting, limits or Limits(), entropy or SystemEntropy())
        super().__init__(cluster, name, monotonic=monotonic)

    async def open(self) -> Self:
        """Connect, and fetch the layout. ``async with`` calls this.

        Raises:
            Unavailable: No node answers.
            InvalidRequest: The secret or the bucket is refused.
        """
        await self._cluster.open()
        return self

    async def close(self) -> None:
        """Close all connections. Running calls raise ``Unavailable``. ``async with`` calls this."""
        await self._cluster.close()

    async def __aenter__(self) -> Self:
        return await self.open()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def session(self, *, monotonic: bool | None = None) -> Session:
        """Another session on the same connections, which has seen nothing yet. It ends with the client."""
        asked = self._monotonic if monotonic is None else monotonic
        return Session(self._cluster, self._bucket, monotonic=asked)

    def statistics(self) -> Statistics:
        return self._cluster.statistics()

    async def properties(self) -> dict[str, Any]:
        """The properties of the bucket, as HTTP shows them."""
        return await self._ask_bucket([b"GET"], writes=False)

    async def set_properties(self, /, **changes: object) -> dict[str, Any]:
        """Change properties of the bucket and return all. ``consistent=True`` makes it linearizable.

        Raises:
            InvalidRequest: A property is refused, or the user may not administer the bucket.
            Unavailable: With ``maybe_applied`` the change may have been made.
        """
        try:
            document = msgspec.json.encode(changes)
        except TypeError as error:
            raise InvalidRequest(f"properties must be JSON-serializable: {error}") from None
        properties = await self._ask_bucket([b"SET", document], writes=True)
        self._cluster.is_strong = bool(properties.get("consistent"))
        self._cluster.has_resolver |= bool(properties.get("resolver"))
        # The change may place the keys in another way.
        self._cluster.refresh_soon()
        return properties

    async def _ask_bucket(self, words: list[bytes], *, writes: bool) -> dict[str, Any]:
        request = encode([b"SADIK.BUCKET", *words])
        operation = Operation(digest.address_digest(self._bucket, b""), request, writes=writes)
        await self._cluster.run_one(operation, self._cluster.deadline(None))
        if operation.failure is not None:
            raise copy_error(operation.failure)
        reply = operation.reply
        try:
            return msgspec.json.decode(reply if isinstance(reply, bytes) else b"", type=dict[str, Any])
        except DECODE_ERRORS:
            outcome = f"; it {MAYBE_APPLIED}" if writes else ""
            raise ProtocolError(f"the node sent an invalid reply to SADIK.BUCKET{outcome}") from None


def _is_secure(address: str) -> bool:
    return address.strip().lower().startswith("rediss://")


def _seed(address: str | Address) -> Address:
    if isinstance(address, Address):
        seed = address
    elif isinstance(address, str):
        try:
            seed = Address.parse(address.strip(), "rediss" if _is_secure(address) else "redis")
        except InvalidRequest as error:
            raise InvalidRequest(f"address {error}") from None
    else:
        raise InvalidRequest(f"an address must be a HOST:PORT string, not {type(address).__name__}")
    if seed.port == 0:
        raise InvalidRequest(f"cannot connect to {seed}: its port is 0")
    return seed
