"""The optional Sentinel port, for clients that expect a Sentinel to be a server of its own.

It may have no password, so it shares neither the command table nor the channels with the data port.
"""

from __future__ import annotations

import asyncio
import hmac
from collections.abc import Callable, Iterator
from typing import Final, cast

from sadik.api.resp.commands.handshake import greeting, hello_options
from sadik.api.resp.commands.server_side import ServerSide
from sadik.api.resp.sentinel.service import PORT_USER
from sadik.commands.core.command import REDIS_VERSION
from sadik.commands.core.error_replies import reply_of
from sadik.commands.core.replies import encode, push
from sadik.commands.core.session import CommandError, Session
from sadik.commands.core.values import OK, Encoded, Reply, Verbatim
from sadik.errors import ProtocolError
from sadik.kernels import resp

_ARGUMENT_BYTES_MAX: Final = 1024
_BUFFER_BYTES_MAX: Final = 65_536
_SUBSCRIPTIONS_MAX: Final = 64
_FAILED_LOGIN_S: Final = 0.5
_SHARED_COMMANDS: Final = frozenset(
    ["sentinel", "ping", "echo", "quit", "client|id", "client|setname", "client|getname", "client|setinfo"]
)
"""The commands that run as on the data port."""


class SentinelConnection(asyncio.Protocol):
    """One client of the Sentinel port."""

    session: Session

    def __init__(self, server: ServerSide, new_session: Callable[[asyncio.Transport], Session]) -> None:
        self._new_session = new_session
        self.closing = self._is_running = False
        self._server, self._password = server, server.limits.sentinel_password
        self._parser = resp.Parser(_ARGUMENT_BYTES_MAX, _BUFFER_BYTES_MAX, _SUBSCRIPTIONS_MAX)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport, clients = cast("asyncio.Transport", transport), self._server.sentinel.port_clients
        self.session = self._new_session(self._transport)
        self.session.user, self.session.authenticated = PORT_USER, self._password is None
        clients[self.session.id] = self
        if len(clients) > self._server.limits.connections_max:
            self.close("ERR max number of clients reached")

    def connection_lost(self, error: Exception | None) -> None:
        self.closing = True
        del self._server.sentinel.port_clients[self.session.id]

    def eof_received(self) -> bool:
        self.session.has_ended = True
        return self._is_running

    def data_received(self, data: bytes) -> None:
        self._parser.feed(data)
        if self._parser.buffered() > _BUFFER_BYTES_MAX:
            self.close(f"LIMIT the Sentinel port buffers at most {_BUFFER_BYTES_MAX} bytes of commands")
        elif not self._is_running:
            self._is_running = True
            self._server.executor.spawn(self._run())

    def push(self, message: bytes) -> None:
        if self._transport.get_write_buffer_size() > _BUFFER_BYTES_MAX:
            self.closing = True
            self._transport.abort()
        elif not self.closing:
            self._transport.write(message)

    def close(self, error: str = "") -> None:
        if error:
            self.push(encode(reply_of("sentinel", CommandError(error)), 2))
        self.closing = True
        self._transport.close()

    async def _run(self) -> None:
        session, parser = self.session, self._parser
        try:
            while (
                not (self.closing or session.close_after_reply) and parser.pull(None, b"", 0) == resp.COMMAND
            ):
                try:
                    reply = await self._reply(parser.arguments)
                except Exception as failure:  # noqa: BLE001  The client gets the error.
                    reply = reply_of("sentinel", failure)
                self.push(encode(reply, session.protocol))
        except ProtocolError as error:
            self.close(str(error) and f"ERR {error}")
        self._is_running = False
        if session.has_ended or session.close_after_reply:
            self.close()

    async def _reply(self, words: list[bytes]) -> Reply:
        if not words:
            raise CommandError(f"LIMIT {self._parser.refusal}")
        session, executor, word = self.session, self._server.executor, words[0].lower()
        if word == b"auth" and len(words) in (2, 3):
            await self._log_in(words[-1])
            return OK
        if word == b"hello" and (credentials := hello_options(words[2:])[0]):
            await self._log_in(credentials[1])
        if not session.authenticated:
            raise CommandError("NOAUTH Authentication required.")
        if word == b"hello":
            return self._hello(words[1:2])
        if word == b"info":
            return self._info()
        if word == b"role":
            return ["sentinel", self._server.sentinel.names]
        if word in (b"subscribe", b"psubscribe", b"unsubscribe", b"punsubscribe"):
            return Encoded(b"".join(self._change_subscriptions(word, words[1:])))
        command = executor.admission.find(words)
        if word != b"sentinel" and (command is None or command.name not in _SHARED_COMMANDS):
            raise CommandError("ERR unknown command: this is the Sentinel port, which serves no data")
        return (await executor.execute(session, [words]))[0]

    async def _log_in(self, password: bytes) -> None:
        """Check the port's password. If it has none, any is accepted: some clients send the data port's."""
        if self._password is not None and not hmac.compare_digest(password, self._password):
            await asyncio.sleep(_FAILED_LOGIN_S)
            raise CommandError("WRONGPASS invalid username-password pair or user is disabled.")
        self.session.authenticated = True

    def _hello(self, version: list[bytes]) -> Reply:
        if version not in ([], [b"2"], [b"3"]):
            raise CommandError("NOPROTO unsupported protocol version")
        self._server.sentinel.check_handshake(self.session)
        self.session.protocol = int(version[0]) if version else self.session.protocol
        return greeting(self.session) | {"mode": "sentinel", "role": "sentinel"}

    def _info(self) -> Reply:
        sentinel = self._server.sentinel
        lines = ["# Server", f"redis_version:{REDIS_VERSION}", "redis_mode:sentinel"]
        lines += [f"run_id:{sentinel.id_of(self._server.node.id)}", f"tcp_port:{sentinel.port}", ""]
        return Verbatim("\r\n".join([*lines, "# Sentinel", f"sentinel_masters:{len(sentinel.names)}", ""]))

    def _change_subscriptions(self, word: bytes, names: list[bytes]) -> Iterator[bytes]:
        session, adds = self.session, b"unsub" not in word
        own = session.patterns if word.startswith(b"p") else session.channels
        if adds and not (names and len({*own, *names}) <= _SUBSCRIPTIONS_MAX):
            raise CommandError(
                f"ERR invalid number of subscriptions: the Sentinel port allows 1 to {_SUBSCRIPTIONS_MAX} "
                "channels or patterns"
            )
        if not (names or own):
            yield push([word, None, session.subscriptions], session.protocol)
        for name in names or list(own):
            own[name] = None
            if not adds:
                del own[name]
            yield push([word, name, session.subscriptions], session.protocol)
