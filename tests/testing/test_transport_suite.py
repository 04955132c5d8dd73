"""TCP and the transport of the example pass ``TransportSuite``, and wrong transports fail it."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import tempfile
from functools import partial

import pytest

from sadik.comms.tcp import Tcp
from sadik.comms.transports import Transport
from sadik.settings import Address
from sadik.testing import TransportSuite
from sadik.testing.suites.rules import BrokenRule
from sadik.testing.suites.transport import Rule
from tests.example_parts import example_parts
from tests.installed import installed


class TestTcp(TransportSuite):
    name = "tcp"


class TestExample(TransportSuite):
    name = "unix"

    @pytest.fixture(autouse=True)
    def _installed(self, tmp_path):
        with example_parts(tmp_path):
            yield


_INVERTED = bytes(range(255, -1, -1))


class _Delegating:
    def __init__(self, inner):
        self.inner = inner

    def __getattr__(self, name):
        return getattr(self.inner, name)


class _EncodingStream(_Delegating):
    def write(self, data):
        self.inner.write(bytes(data).translate(_INVERTED))


class _DecodingProtocol(_Delegating):
    def connection_made(self, transport):
        self.inner.connection_made(_EncodingStream(transport))

    def data_received(self, data):
        self.inner.data_received(data.translate(_INVERTED))


class Inverting(Tcp):
    """Inverts all bits on the wire, so nothing works if one of its wrappers is bypassed."""

    async def listen(self, address, protocol):
        return await super().listen(address, lambda: _DecodingProtocol(protocol()))

    async def connect(self, address, protocol):
        await super().connect(address, lambda: _DecodingProtocol(protocol()))


class TestWrapping(TransportSuite):
    name = "inverting"

    @pytest.fixture(autouse=True)
    def _installed(self, tmp_path):
        entry_point = "tests.testing.test_transport_suite:Inverting"
        with installed(tmp_path, {"sadik.transports": {self.name: entry_point}}):
            yield


class WithoutPort(Tcp):
    """Returns a server that does not report its port."""

    async def listen(self, address, protocol):
        server = _Delegating(await super().listen(address, protocol))
        server.sockets = ()
        return server


class Stealing(Transport):
    """Takes over the socket path of a live listener."""

    has_paths = True

    async def listen(self, address, protocol):
        return await asyncio.get_running_loop().create_unix_server(protocol, address.path)

    async def connect(self, address, protocol):
        await asyncio.get_running_loop().create_unix_connection(protocol, address.path)


class Timid(Stealing):
    """Does not reuse the socket path of a dead listener."""

    async def listen(self, address, protocol):
        with contextlib.ExitStack() as undo:
            bound = undo.enter_context(socket.socket(socket.AF_UNIX))
            bound.bind(address.path)
            undo.pop_all()
        return await asyncio.get_running_loop().create_unix_server(protocol, sock=bound)


class Silent(Tcp):
    async def connect(self, address, protocol):
        with contextlib.suppress(OSError):
            await super().connect(address, protocol)


class _Interposer(asyncio.Protocol):
    """Forwards everything except flow control callbacks, and transforms the bytes."""

    def __init__(self, protocol, change):
        self._above, self._change = protocol(), change
        self.eof_received, self.connection_lost = self._above.eof_received, self._above.connection_lost

    def connection_made(self, transport):
        self._above.connection_made(transport)

    def data_received(self, data):
        self._above.data_received(self._change(data))


class Unbounded(Tcp):
    change = staticmethod(bytes)

    async def connect(self, address, protocol):
        await super().connect(address, partial(_Interposer, protocol, self.change))


class Garbling(Unbounded):
    change = staticmethod(bytes.lower)


@pytest.mark.parametrize(
    ("wrong", "rule", "claim"),
    [
        (WithoutPort, Rule.PORT_0, TransportSuite.test_port_0_gives_each_listener_its_own_port),
        (WithoutPort, Rule.PORT_0, TransportSuite.test_bytes_arrive_whole_and_in_order_in_both_directions),
        (
            Stealing,
            Rule.IN_USE,
            TransportSuite.test_address_that_is_taken_is_refused_and_stays_with_its_listener,
        ),
        (Timid, Rule.REUSE, TransportSuite.test_address_of_a_process_that_has_died_can_be_used_again),
        (Silent, Rule.UNREACHABLE, TransportSuite.test_closed_listener_is_not_reached_and_leaves_its_address),
        (
            Unbounded,
            Rule.FLOW_CONTROL,
            TransportSuite.test_writer_is_paused_while_the_other_end_does_not_read,
        ),
        (Garbling, Rule.BYTES, TransportSuite.test_bytes_arrive_whole_and_in_order_in_both_directions),
        (Garbling, Rule.BYTES, TransportSuite.test_nodes_with_the_secret_talk_and_another_stays_out),
    ],
)
def test_suite_catches_a_wrong_transport(tmp_path, wrong, rule, claim):
    suite = TransportSuite()
    suite.name, suite.patience_s = "wrong", 1.0
    entry_point = f"tests.testing.test_transport_suite:{wrong.__name__}"
    with (
        installed(tmp_path, {"sadik.transports": {"wrong": entry_point}}),
        tempfile.TemporaryDirectory() as short,
    ):
        address = Address.parse_peer(f"wrong://{short}/s" if wrong.has_paths else "wrong://127.0.0.1:0")
        with pytest.raises(BrokenRule) as caught:
            claim(suite, lambda: address)
    assert "Traceback" not in str(caught.value)
    assert rule in str(caught.value)
