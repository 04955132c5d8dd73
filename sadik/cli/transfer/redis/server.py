"""A connection to a running Redis or Valkey, for ``sadik import`` and ``sadik doctor``.

No message repeats the URL, because it may hold a password.
"""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import parse_qsl, unquote_to_bytes, urlsplit

import click

from sadik.cli.remote import CONNECT_TIMEOUT_S
from sadik.client.replies import ErrorReply, Parser
from sadik.env.certificates import client_context
from sadik.env.tls import reason_of
from sadik.errors import InvalidRequest, ProtocolError, SadikError
from sadik.kernels import resp
from sadik.settings import Address

PASSWORD_VARIABLE: Final = "REDISCLI_AUTH"
_FORM: Final = "redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE]"
_HAS_TLS: Final = {"redis": False, "valkey": False, "rediss": True, "valkeys": True}
_TLS_FILES: Final = ("ssl_ca_certs", "ssl_certfile", "ssl_keyfile")
"""Options of a URL, with the names that redis-py gives them."""
_PORT: Final = 6379
_READ_TIMEOUT_S: Final = 120
"""The read timeout. It is long, because Redis is silent while it dumps a large collection."""
_REPLY_BYTES_MAX: Final = 4 << 30


class RedisSourceError(SadikError):
    """A Redis cannot be reached, or refuses a command."""


@dataclass(frozen=True, slots=True)
class RedisUrl:
    """The address of a Redis, and the log-in. ``database`` is None if the URL names none."""

    address: Address
    database: int | None
    tls: ssl.SSLContext | None
    user: bytes = field(repr=False)
    password: bytes = field(repr=False)

    @classmethod
    def parse(cls, text: str) -> RedisUrl:
        """Read a URL, or HOST:PORT. Raises click.UsageError."""
        try:
            url = urlsplit(text.strip() if "://" in text else f"redis://{text.strip()}")
            options = dict(parse_qsl(url.query, keep_blank_values=True))
            database = url.path.strip("/") or options.pop("db", "")
            address = Address(url.hostname or "", url.port or _PORT)
            # A password with /, ? or # leaves its @ behind the host.
            is_intact = address.host.encode("idna") and "@" not in url.path + url.query + url.fragment
        except ValueError:
            is_intact = False
        if not is_intact or url.scheme not in _HAS_TLS:
            raise click.UsageError(
                f"invalid Redis URL: expected {_FORM}, or rediss:// for TLS; percent-encode /, ?, # and "
                "brackets in the password"
            )
        if database and not (database.isdecimal() and len(database) < 10):
            raise click.UsageError("invalid database in the Redis URL: expected a number")
        if options.keys() - set(_TLS_FILES if _HAS_TLS[url.scheme] else ()):
            raise click.UsageError(
                f"unsupported option in the Redis URL; available with rediss:// only: {', '.join(_TLS_FILES)}"
            )
        try:
            tls = client_context(*map(options.get, _TLS_FILES)) if _HAS_TLS[url.scheme] else None
        except InvalidRequest as error:
            raise click.UsageError(str(error)) from None
        user, password = (
            unquote_to_bytes(os.fsencode(credential or "")) for credential in (url.username, url.password)
        )
        password = password or os.fsencode(os.environ.get(PASSWORD_VARIABLE, ""))
        if not password and url.password is None:
            # This is how redis-cli reads redis://PASSWORD@HOST.
            user, password = b"", user
        return cls(address, int(database) if database else None, tls, user, password)


class RedisSource:
    """An authenticated connection to a Redis. All methods raise RedisSourceError.

    Args:
        address: Another node of the same Redis Cluster.
    """

    def __init__(self, url: RedisUrl, address: Address | None = None) -> None:
        self.address = address or url.address
        self._parser = Parser(_REPLY_BYTES_MAX)
        self._tls_advice = "" if url.tls else "; if it uses TLS, start the URL with rediss://"
        try:
            self._socket = socket.create_connection((self.address.host, self.address.port), CONNECT_TIMEOUT_S)
            if url.tls:
                self._socket = url.tls.wrap_socket(self._socket, server_hostname=self.address.host)
        except ssl.SSLCertVerificationError as error:
            hint = "specify its CA with ?ssl_ca_certs=FILE in the URL"
            raise self.failure(f"failed certificate verification: {error.verify_message}; {hint}") from None
        except OSError as error:
            raise self.failure(f"cannot be reached: {_reason(error)}") from None
        try:
            self._socket.settimeout(_READ_TIMEOUT_S)
            self._log_in(url)
        except RedisSourceError:
            self.close()
            raise
        self._tls_advice = ""

    def _log_in(self, url: RedisUrl) -> None:
        if url.user or url.password:
            user = [url.user] if url.user else []
            if isinstance(reply := self.reply_to(b"AUTH", *user, url.password), ErrorReply):
                # The text of an error may repeat the arguments.
                raise self.failure(f"rejected the user name or password ({reply.code})")
        elif isinstance(reply := self.reply_to(b"PING"), ErrorReply) and reply.code == "NOAUTH":
            raise self.failure(f"requires a password: put it in the URL or in {PASSWORD_VARIABLE}")
        elif isinstance(reply, ErrorReply) and reply.code != "NOPERM":
            raise self.failure(f"answers: {reply.text}")

    def close(self) -> None:
        self._socket.close()

    def failure(self, what: str) -> RedisSourceError:
        return RedisSourceError(f"Redis at {self.address} {what}")

    def pipeline(self, commands: Sequence[list[bytes]]) -> Iterator[Any]:
        """The replies to some commands, each as soon as it has come. An error is an ``ErrorReply``."""
        try:
            self._socket.sendall(b"".join(map(resp.bulk_array, commands)))
            left = len(commands)
            while left > 0:
                if not (data := self._socket.recv(1 << 20)):
                    raise self.failure(f"closed the connection{self._tls_advice}")
                replies = self._parser.feed(data)[:left]
                left -= len(replies)
                yield from replies
        except OSError as error:
            raise self.failure(f"was disconnected: {_reason(error)}{self._tls_advice}") from None
        except ProtocolError as error:
            raise self.failure(f"does not speak the Redis protocol: {error}") from None

    def reply_to(self, *words: bytes) -> Any:
        """The reply to one command, or an ``ErrorReply``."""
        (reply,) = self.pipeline([[*words]])
        return reply

    def run(self, *words: bytes) -> Any:
        """The reply to a command that must succeed."""
        if isinstance(reply := self.reply_to(*words), ErrorReply):
            raise self.failure(f"returned an error for {words[0].decode()}: {reply.text}")
        return reply

    def info(self, *section: bytes) -> dict[str, str]:
        """Run INFO, and return its fields by name."""
        lines = self.run(b"INFO", *section).decode(errors="replace").splitlines()
        info = dict(line.split(":", 1) for line in lines if ":" in line)
        if "sentinel_masters" in info:
            raise self.failure("is a Sentinel: give the address of the primary")
        return info

    def primaries(self) -> dict[Address, set[int]]:
        """The primaries of this Redis Cluster, each with its slots."""
        slots: dict[Address, set[int]] = {}
        for first, last, (host, port, *_), *_ in self.run(b"CLUSTER", b"SLOTS"):
            name = self.address.host if host in (None, b"", b"?") else host.decode()
            slots.setdefault(Address(name, port), set()).update(range(first, last + 1))
        return slots


def info_number(line: str, name: str) -> int:
    """One number of a line of INFO such as ``keys=3,expires=0``; 0 if the line lacks it."""
    text = dict(part.partition("=")[::2] for part in line.split(",")).get(name, "")
    return int(text) if text.isdecimal() else 0


def key_counts(info: dict[str, str]) -> dict[int, int]:
    """The number of keys in each database that INFO lists."""
    lines = {name[2:]: line for name, line in info.items() if name.startswith("db")}
    return {int(number): info_number(line, "keys") for number, line in lines.items() if number.isdecimal()}


def _reason(error: OSError) -> str:
    if isinstance(error, TimeoutError):
        return "no answer"
    return reason_of(error) if isinstance(error, ssl.SSLError) else str(error.strerror or error)
