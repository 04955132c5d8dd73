"""A TLS layer between a socket of the event loop and a protocol.

Unlike the event loop's own TLS, this layer can close one direction alone, and can send an error to a client
that speaks no TLS. A message costs one call in each direction.

OpenSSL's memory buffers never shrink, so data passes through them one record at a time. Otherwise an idle
connection would keep the memory of its largest message.

The upper protocol is connected before the handshake, and its writes are buffered until that is done. So its
connection limits and timeouts also apply during the handshake.
"""

from __future__ import annotations

import asyncio
import math
import ssl
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final, cast

HANDSHAKE_S: Final = 10.0
"""How long a handshake may take."""

_LINGER_S: Final = 1.0
"""How long a socket stays open after an error. Closing it with unread input would lose the error message."""
_RECORD_BYTES_MAX: Final = 16_384
_HANDSHAKE: Final = 0x16
_ALERT: Final = 0x15
_NO_TLS: Final = "it does not speak TLS"
_NO_TLS_REASONS: Final = frozenset(
    {"HTTP_REQUEST", "PACKET_LENGTH_TOO_LONG", "RECORD_LAYER_FAILURE", "UNKNOWN_PROTOCOL"}
    | {"WRONG_VERSION_NUMBER"}
)
"""The reasons that OpenSSL gives for input that is not TLS."""


class TlsError(ConnectionError):
    """The other side does not speak TLS, is not trusted, or does not trust this side."""


def reason_of(error: ssl.SSLError) -> str:
    """Describe a TLS error as a statement about the other side of the connection."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is refused: {error.verify_message.rstrip('.')}"
    name = error.reason or ""
    if name in _NO_TLS_REASONS:
        return _NO_TLS
    if name == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
        return "it has no certificate, and one is required"
    words = name.lower().replace("_", " ") or str(error)
    _, is_alert, alert = words.partition(" alert ")
    return f"it aborted the TLS handshake: {alert}" if is_alert else words


def _slices(data: bytes | bytearray | memoryview) -> list[memoryview]:
    view = memoryview(data)
    return [view[start : start + _RECORD_BYTES_MAX] for start in range(0, len(view), _RECORD_BYTES_MAX)]


class TlsStream(asyncio.Transport, asyncio.Protocol):
    """Encrypts one connection. It is a protocol to the socket, and a transport to the upper protocol.

    Args:
        above: The protocol that is spoken over TLS.
        host: The host name that the server's certificate must have; None if this side is the server.
        notice: An error message in the upper protocol, for clients that do not speak TLS. A silent client
            gets it, too, because it may be waiting for a greeting.
        silence_s: The time after which a silent client gets the notice, if that is before ``handshake_s``.
        on_secured: Called when the handshake is done.

    Attributes:
        socket: The transport below, which carries the encrypted bytes.
    """

    def __init__(
        self,
        above: asyncio.BaseProtocol,
        context: ssl.SSLContext,
        *,
        host: str | None = None,
        notice: bytes = b"",
        handshake_s: float = HANDSHAKE_S,
        silence_s: float = math.inf,
        on_secured: Callable[[], None] = lambda: None,
    ) -> None:
        super().__init__()
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming, self._outgoing, server_side=host is None, server_hostname=host
        )
        self._notice = notice
        self._handshake_s = handshake_s
        self._silence_s = min(silence_s, handshake_s) if host is None else handshake_s
        self._on_secured = on_secured
        self._timer: asyncio.TimerHandle | None = None
        self._is_silent = True
        # The writes that wait for the handshake (None once it is over), and the close that follows them.
        self._early_writes: list[bytes] | None = []
        self._after_handshake: Callable[[], None] | None = None
        # The input has ended; the upper protocol may keep the connection open for writing.
        self._input_ended = False
        self._stays_open = False
        self._output_ended = False
        self._error: TlsError | None = None
        self.socket: asyncio.Transport = cast("asyncio.Transport", None)
        self.set_protocol(above)

    # The protocol interface, which the event loop calls.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.socket = cast("asyncio.Transport", transport)
        self._timer = asyncio.get_running_loop().call_later(self._silence_s, self._on_handshake_timeout)
        if not self._tls.server_side:
            self._shake_hands()
        self._above.connection_made(self)

    def data_received(self, data: bytes) -> None:
        if self._input_ended:
            return
        if self._is_silent:
            self._is_silent = False
            if data[0] != _HANDSHAKE and (self._tls.server_side or data[0] != _ALERT):
                self._give_up(_NO_TLS, self._notice)
                return
        self._read((data,) if len(data) <= _RECORD_BYTES_MAX else _slices(data))

    def eof_received(self) -> bool:
        if self._early_writes is not None and not self._is_silent:
            self._give_up("it closed the connection during the TLS handshake")
        # Many clients end without close_notify. The upper protocol notices a truncated message by itself.
        return self._end_input()

    def connection_lost(self, error: Exception | None) -> None:
        self._input_ended = self._output_ended = True
        self._early_writes = None
        self._cancel_timer()
        self._above.connection_lost(self._error or error)

    def pause_writing(self) -> None:
        self._above.pause_writing()

    def resume_writing(self) -> None:
        self._above.resume_writing()

    # The handshake.

    def _shake_hands(self) -> bool:
        """Continue the handshake. Returns whether it is done."""
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._flush()
            return False
        except ssl.SSLError as error:
            self._give_up(reason_of(error), self._outgoing.read())
            return False
        self._cancel_timer()
        self._on_secured()
        early, self._early_writes = self._early_writes or [], None
        self._flush()
        self.write(b"".join(early))
        if self._after_handshake is not None:
            self._after_handshake()
        return True

    def _on_handshake_timeout(self) -> None:
        if self._is_silent and self._tls.server_side:
            self._give_up(_NO_TLS, self._notice)
        elif (left_s := self._handshake_s - self._silence_s) > 0:
            self._silence_s = self._handshake_s
            self._timer = asyncio.get_running_loop().call_later(left_s, self._on_handshake_timeout)
        else:
            self._give_up("the TLS handshake took too long")

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _give_up(self, reason: str, final_message: bytes = b"") -> None:
        """Send ``final_message``, and abort the connection once the other side has had time to read it."""
        self._error = self._error or TlsError(reason)
        self._input_ended = self._output_ended = True
        self._early_writes = None
        self._cancel_timer()
        if self.socket.is_closing():
            return
        if final_message:
            self.socket.write(final_message)
        with suppress(OSError):
            self.socket.write_eof()
        self._timer = asyncio.get_running_loop().call_later(_LINGER_S, self.socket.abort)

    # Input.

    def _read(self, slices: Iterable[bytes | memoryview]) -> None:
        """Decrypt input, and pass it to the upper protocol in one call."""
        failure: ssl.SSLError | None = None
        is_end = False
        pieces: list[bytes] = []
        for part in slices:
            if is_end or failure is not None or self._input_ended:
                break
            self._incoming.write(part)
            if self._early_writes is not None and not self._shake_hands():
                continue
            try:
                while self._incoming.pending and not is_end:
                    pieces.append(self._tls.read(_RECORD_BYTES_MAX))
                    is_end = not pieces[-1]
            except ssl.SSLWantReadError:
                pass
            except ssl.SSLZeroReturnError:
                is_end = True
            except ssl.SSLError as error:
                failure = error
        if self._outgoing.pending:
            # The TLS layer has a reply of its own, such as a key update.
            self._flush()
        if data := pieces[0] if len(pieces) == 1 else b"".join(pieces):
            self._deliver(data)
        if failure is not None:
            self._give_up(reason_of(failure))
        elif is_end and not self._end_input():
            self.close()

    def _end_input(self) -> bool:
        """Tell the upper protocol that the input has ended. Returns whether it keeps the connection open."""
        if not self._input_ended:
            self._input_ended = True
            self._stays_open = bool(self._above.eof_received())
        return self._stays_open

    # The transport interface, which the upper protocol calls.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._early_writes is not None:
            self._early_writes.append(bytes(data))
        elif sealed := self.seal(data):
            self.socket.write(sealed)

    def seal(self, data: bytes | bytearray | memoryview) -> bytes:
        """Encrypt data after the handshake. The caller must write the result to ``socket`` at once."""
        if self._output_ended or not data:
            return b""
        if len(data) > _RECORD_BYTES_MAX:
            return b"".join(map(self.seal, _slices(data)))
        written = self._tls.write(data)
        while written < len(data):
            # The other side has negotiated smaller records.
            written += self._tls.write(data[written:])
        return self._outgoing.read()

    def _flush(self) -> None:
        """Send the pending messages of TLS itself, such as those of the handshake."""
        self.socket.write(self._outgoing.read())

    def write_eof(self) -> None:
        """Close the sending direction, and keep reading."""
        if self._early_writes is not None:
            self._after_handshake = self.write_eof
            return
        self._send_close_notify()
        self.socket.write_eof()

    def can_write_eof(self) -> bool:
        return True

    def close(self) -> None:
        if self._early_writes:
            self._after_handshake = self.close
            return
        self._send_close_notify()
        self.socket.close()

    def _send_close_notify(self) -> None:
        if not self._output_ended:
            self._output_ended = True
            # ``unwrap`` raises an error, because the other side's close_notify has not come yet.
            with suppress(ssl.SSLError):
                self._tls.unwrap()
            self._flush()

    def abort(self) -> None:
        self.socket.abort()

    def is_closing(self) -> bool:
        return self.socket.is_closing() or self._after_handshake == self.close

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._above = cast("asyncio.Protocol", protocol)
        self._deliver = self._above.data_received

    def get_protocol(self) -> asyncio.BaseProtocol:
        return self._above

    def pause_reading(self) -> None:
        self.socket.pause_reading()

    def resume_reading(self) -> None:
        self.socket.resume_reading()

    def is_reading(self) -> bool:
        return self.socket.is_reading()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self.socket.set_write_buffer_limits(high, low)

    def get_write_buffer_limits(self) -> tuple[int, int]:
        return self.socket.get_write_buffer_limits()

    def get_write_buffer_size(self) -> int:
        return self.socket.get_write_buffer_size() + sum(map(len, self._early_writes or ()))

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "sslcontext":
            return self._tls.context
        return self._tls if name == "ssl_object" else self.socket.get_extra_info(name, default)
