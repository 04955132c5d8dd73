"""Authenticates RESP and HTTP clients, by the cluster secret or by a user's password or token.

Passwords are stored as scrypt hashes, which take about 250 ms in a thread. The process remembers a correct
password by a fast keyed hash, so many clients that reconnect at once cost only one scrypt hash. Tokens have
256 random bits, so a fast hash is enough for them.

A stored password consists of salt, key and number of passes. Version 0.2.0 used one pass, and stored no
number.

After a failed log-in, attempts for that name from that address are delayed, and run one at a time. A
remembered password waits in the same queue. Otherwise a fast answer would reveal a correct guess.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import hmac
import logging
import re
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

import msgspec

from sadik.env.clock import Clock
from sadik.env.entropy import Entropy
from sadik.env.worker import Done, Work
from sadik.errors import InvalidRequest, Overloaded
from sadik.features.access.permissions import OPERATOR, User
from sadik.features.access.users import NAME, Account, UserRegistry
from sadik.metrics.registry import Registry
from sadik.node.background import computed

log = logging.getLogger("sadik.logins")

PASSWORD_BYTES_MIN: Final = 8
PASSWORD_BYTES_MAX: Final = 1024
_NAME: Final = re.compile(NAME.encode())
_SALT_BYTES: Final = 16
_COST: Final = 1 << 14
"""The cost parameter N of scrypt. A pass takes 16 MiB of memory, and about 50 ms."""
_PASSES: Final = 5
"""The parameter p of scrypt that OWASP recommends for this cost (Password Storage Cheat Sheet)."""
_KEY_BYTES: Final = 32
_WAIT_FIRST_S: Final = 0.05
_WAIT_MAX_S: Final = 1.0
_FORGET_MS: Final = 60_000
"""Failed log-ins are forgotten after this time."""
_FAILING_MAX: Final = 10_000
_WAITING_MAX: Final = 1000
"""The most different log-ins that may wait for a hash or for their delay."""
_WAITING_PER_CLIENT_MAX: Final = 16
"""The most waiting log-ins for one name and address that have had failures."""


@dataclass(slots=True)
class _FailedLogins:
    """Failed log-ins for one name from one address."""

    count: int = 0
    last_ms: int = 0
    waiting: int = 0
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)


class Logins:
    """Authenticates clients, and stores the credentials of users.

    Args:
        secret: The cluster secret, which grants all permissions. With None, every client has them all.
        old_secret: A second valid secret, while ``secret`` replaces it.
        timestamp: Returns a timestamp for a change, higher than all earlier ones.
        durable: Waits until the write with a ticket is as durable as the sync mode promises.
        changing: ``Membership.changing``.
        compute: Runs long computations beside the event loop, as ``Worker.compute``.
        pause: Waits some seconds, as ``asyncio.sleep``.
    Attributes:
        users: The users of the cluster.
    """

    def __init__(
        self,
        secret: bytes | None,
        users: UserRegistry,
        *,
        clock: Clock,
        entropy: Entropy,
        timestamp: Callable[[], int],
        durable: Callable[[int], Awaitable[None]],
        changing: Callable[[UserRegistry, bytes], AbstractAsyncContextManager[None]],
        compute: Callable[[Work, Done], None],
        registry: Registry,
        pause: Callable[[float], Awaitable[None]] = asyncio.sleep,
        old_secret: bytes | None = None,
    ) -> None:
        if secret is None and users.accounts():
            log.warning(
                "users are defined but --secret-file is not set: authentication is off, and every "
                "client has all permissions"
            )
        self.users = users
        self._secret = secret
        self._old_secret = old_secret
        self._clock = clock
        self._entropy = entropy
        self._timestamp = timestamp
        self._durable = durable
        self._changing = changing
        self._compute = compute
        self._pause = pause
        self._key = entropy.random_bytes(_KEY_BYTES)
        self._remembered: dict[str, tuple[bytes, bytes]] = {}
        self._failing: OrderedDict[tuple[str, str], _FailedLogins] = OrderedDict()
        self._hashing = asyncio.Lock()
        self._waiting = 0
        self._running: dict[tuple[str, str, bytes], asyncio.Future[User | None]] = {}
        outcomes = registry.counter(
            "sadik_logins_total", "Client logins, by outcome: ok or failed.", labels=("outcome",)
        )
        self._succeeded, self._failed = outcomes.labels("ok"), outcomes.labels("failed")
        self._old = registry.counter(
            "sadik_old_secret_total", "Client authentications with the secret from `--old-secret-file`."
        ).labels()

    @property
    def is_required(self) -> bool:
        """Whether clients must log in."""
        return self._secret is not None

    def is_secret(self, candidate: bytes) -> bool:
        """Whether ``candidate`` is the nodes' secret. The comparison takes constant time."""
        if self._secret is None:
            return False
        if self._old_secret is not None and hmac.compare_digest(candidate, self._old_secret):
            self._old.add()
            return True
        return hmac.compare_digest(candidate, self._secret)

    async def log_in(self, given: bytes, password: bytes, address: str) -> User | None:
        """The user with this name and password, or None if either is wrong.

        Args:
            address: The client's ``HOST:PORT``.
        Raises:
            Overloaded: Too many log-ins wait.
        """
        name = given.decode("latin-1") if _NAME.fullmatch(given) else ""
        client_key = name, address.rpartition(":")[0]
        failing = self._failing.get(client_key)
        if failing is None and (user := self._known(name, password)) is not None:
            self._succeeded.add()
            return user
        attempt = name, client_key[1] if failing else "", self._fast_hash(password)
        if (running := self._running.get(attempt)) is None:
            running = self._running[attempt] = asyncio.ensure_future(self._attempt(client_key, password))
            running.add_done_callback(lambda task: self._running.pop(attempt))
        # The clients of one application all give the same password, and share one attempt.
        user = await asyncio.shield(running)
        self._record_attempt(client_key, user is not None)
        return user

    async def _attempt(self, client_key: tuple[str, str], password: bytes) -> User | None:
        name, failing = client_key[0], self._failing.get(client_key)
        if self._waiting >= _WAITING_MAX or (failing and failing.waiting >= _WAITING_PER_CLIENT_MAX):
            raise Overloaded("too many concurrent login attempts; try again")
        self._waiting += 1
        try:
            if failing is None:
                user = await self._check(name, password)
            else:
                user = await self._check_with_delay(failing, name, password)
        finally:
            self._waiting -= 1
        return user

    async def _check_with_delay(self, failing: _FailedLogins, name: str, password: bytes) -> User | None:
        failing.waiting += 1
        try:
            async with failing.turn:
                user = await self._check(name, password)
                if user is None:
                    await self._pause(min(_WAIT_FIRST_S * 2 ** min(failing.count, 10), _WAIT_MAX_S))
                return user
        finally:
            failing.waiting -= 1

    def by_token(self, token: bytes) -> User | None:
        """The user of a token, or of the secret."""
        if self.is_secret(token):
            return OPERATOR
        user = self.users.of_token(_digest(token)) if self.is_required else None
        (self._failed if user is None else self._succeeded).add()
        return user

    def _known(self, name: str, password: bytes) -> User | None:
        """The user, if the secret or a remembered password matches. No scrypt hash is needed."""
        if name == OPERATOR.name:
            return OPERATOR if self.is_secret(password) else None
        account = self.users.account(name) if self.is_required else None
        cached = self._remembered.get(name)
        if account is None or cached is None or cached[0] != account.password:
            return None
        return self.users.user(name) if hmac.compare_digest(cached[1], self._fast_hash(password)) else None

    async def _check(self, name: str, password: bytes) -> User | None:
        if name == OPERATOR.name or not self.is_required:
            return self._known(name, password)
        async with self._hashing:
            # Another client may have logged in with this password meanwhile.
            if (user := self._known(name, password)) is not None:
                return user
            account = self.users.account(name)
            stored_hash = account.password if account is not None else b""
            salt, count = (
                stored_hash[:_SALT_BYTES] or bytes(_SALT_BYTES),
                stored_hash[_SALT_BYTES + _KEY_BYTES :],
            )
            passes = count[0] if count else 1 if stored_hash else _PASSES
            is_correct = hmac.compare_digest(
                salt + await self._scrypt(password, salt, passes) + count, stored_hash
            )
            if passes < _PASSES:
                # An unknown name must take as long as a known one.
                await self._scrypt(password, salt, _PASSES - passes)
        if not is_correct or self.users.account(name) is not account:
            return None
        self._remembered[name] = stored_hash, self._fast_hash(password)
        return self.users.user(name)

    def _record_attempt(self, client_key: tuple[str, str], succeeded: bool) -> None:
        (self._succeeded if succeeded else self._failed).add()
        now_ms = self._clock.monotonic_ns() // 1_000_000
        while self._failing:
            first = next(iter(self._failing.values()))
            if now_ms - first.last_ms < _FORGET_MS and len(self._failing) < _FAILING_MAX:
                break
            self._failing.popitem(last=False)
        if succeeded:
            self._failing.pop(client_key, None)
            return
        failing = self._failing.setdefault(client_key, _FailedLogins())
        failing.count += 1
        failing.last_ms = now_ms
        self._failing.move_to_end(client_key)

    # Credentials.

    async def hash_password(self, password: bytes) -> bytes:
        """Hash a password for storage.

        Raises:
            InvalidRequest: It is too short or too long.
        """
        if not PASSWORD_BYTES_MIN <= len(password) <= PASSWORD_BYTES_MAX:
            raise InvalidRequest(
                f"a password must be {PASSWORD_BYTES_MIN} to {PASSWORD_BYTES_MAX} bytes long, not "
                f"{len(password)}"
            )
        salt = self._entropy.random_bytes(_SALT_BYTES)
        return salt + await self._scrypt(password, salt, _PASSES) + bytes([_PASSES])

    async def store(self, account: Account) -> None:
        """Add, replace or remove a user at this node.

        Raises:
            InvalidRequest, LimitReached, StorageError: ``UserRegistry.put`` has failed.
        """
        await self._durable(self.users.put(msgspec.structs.replace(account, stamp=self._timestamp())))

    async def change(self, known: Account, changes: Mapping[str, Any]) -> None:
        """Change some fields of a user's current record at this node. Raises as ``store``."""
        await self._durable(self.users.change(known, self._timestamp(), changes))

    def changing(self, name: str) -> AbstractAsyncContextManager[None]:
        """Synchronize a user's record with the other nodes, before and after a block that changes it."""
        return self._changing(self.users, name.encode())

    def generate_token(self) -> tuple[str, bytes]:
        """A new random password or token, and the digest under which a token is stored."""
        token = base64.urlsafe_b64encode(self._entropy.random_bytes(_KEY_BYTES)).rstrip(b"=")
        return token.decode(), _digest(token)

    def _fast_hash(self, password: bytes) -> bytes:
        return hashlib.blake2b(password, key=self._key, digest_size=_KEY_BYTES).digest()

    async def _scrypt(self, password: bytes, salt: bytes, passes: int) -> bytes:
        derive = partial(hashlib.scrypt, password, salt=salt, n=_COST, r=8, p=passes, dklen=_KEY_BYTES)
        return await computed(self._compute, derive)


def _digest(token: bytes) -> bytes:
    return hashlib.sha256(token).digest()
