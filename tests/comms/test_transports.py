"""The scheme of an address chooses its transport, and links keep TLS and the secret on every transport."""

from __future__ import annotations

import copy
import pickle
import tempfile

import pytest
import uvloop

from sadik import config
from sadik.comms import links
from sadik.comms.tcp import Tcp
from sadik.comms.transports import Transport, transport_for
from sadik.errors import InvalidRequest
from sadik.settings import Address
from tests.certificates import certificates_of_this_machine
from tests.comms.worlds import World
from tests.example_parts import example_parts
from tests.installed import installed

peer = Address.parse_peer


@pytest.fixture
def sockets(tmp_path):
    """A directory with a short path. The example's transports are installed."""
    with example_parts(tmp_path), tempfile.TemporaryDirectory() as directory:
        yield directory


def tell(scenario, certificates=None):
    async def in_world():
        world = World(certificates)
        try:
            await scenario(world)
        finally:
            await world.close()

    uvloop.run(in_world())


@pytest.mark.parametrize("text", ["a:1", "tcp://a:1", "TCP://a:1/"])
def test_tcp_is_written_without_its_scheme(text):
    """So earlier versions can read it."""
    assert (peer(text), type(peer(text)), str(peer(text)), peer(text).scheme) == (
        ("a", 1),
        Address,
        "a:1",
        "tcp",
    )
    assert transport_for(peer(text)) is Tcp


def test_addresses_differ_by_scheme_and_path():
    texts = ["localhost:0", "x://localhost:0", "y://localhost:0", "x://[::1]:5", "x:///a", "x:///A", "y:///a"]
    addresses = [peer(text) for text in texts]
    assert list(map(str, addresses)) == texts
    assert len(set(addresses)) == len(texts)
    for address in addresses:
        assert (
            sum(address == other for other in addresses)
            == 1
            == len(texts) - sum(address != it for it in addresses)
        )
        assert pickle.loads(pickle.dumps(address)) == copy.deepcopy(address) == address
    assert str(peer("x://h:0").with_port(5)) == "x://h:5"


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("unix://n1.sock", "unix://HOST:PORT or unix:///PATH"),
        ("unix://", "unix://HOST:PORT or unix:///PATH"),
        ("unix:///", "needs a path of 2 to 255"),
        ("unix:///a b", "without spaces"),
        ("unix:///a\0", "needs a path"),
        ("x://h:70000", "a port from 0 to 65535"),
        ("x://me:password@h:1", "without a user name or password"),
        ("tcp:///a", "must be HOST:PORT"),
        ("/a", "must be HOST:PORT"),
    ],
)
def test_wrong_address_is_refused_with_its_cause(text, reason):
    with pytest.raises(InvalidRequest, match=reason) as caught:
        peer(text)
    assert "password@" not in str(caught.value)


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"peer": peer("quic://h:1")}, "unknown transport 'quic'; available: other, tcp, unix"),
        ({"seed_node": (peer("h:1"), peer("quic://h:1"))}, "unknown transport 'quic'; available"),
        ({"peer": peer("other://192.0.2.1:1")}, "can be reached from other machines, but no secret"),
        ({"peer": peer("other://0.0.0.0:1"), "insecure": True}, "set --advertise"),
        ({"peer": peer("unix:///a"), "advertise": peer("h:1")}, "must have the same scheme and form"),
        ({"resp": peer("unix:///a")}, "must be HOST:PORT"),
    ],
)
def test_options_are_checked_for_every_scheme(sockets, options, reason):
    with pytest.raises(InvalidRequest, match=reason):
        config.build(options)


@pytest.mark.parametrize(
    ("text", "form"), [("unix://h:1", "unix:///PATH"), ("other:///a", "other://HOST:PORT")]
)
def test_address_in_the_wrong_form_for_its_transport_is_refused(sockets, text, form):
    with pytest.raises(InvalidRequest, match=f"expected {form}, got {text}"):
        transport_for(peer(text))


class Half(Transport):
    async def listen(self, address, protocol):
        raise NotImplementedError


class Buggy(Tcp):
    async def connect(self, address, protocol):
        raise KeyError("oops")


@pytest.mark.parametrize("name", ["Half", "tell", "Address"])
def test_entry_point_that_is_no_transport_is_refused(tmp_path, name):
    with (
        installed(tmp_path, {"sadik.transports": {"x": f"tests.comms.test_transports:{name}"}}),
        pytest.raises(InvalidRequest, match="'x' must be a subclass of"),
    ):
        transport_for(peer("x://h:1"))


@pytest.mark.parametrize("has_tls", [False, True])
def test_nodes_on_different_transports_reach_each_other(sockets, has_tls):
    async def scenario(world):
        addresses = {"a": "127.0.0.1:0", "b": f"unix://{sockets}/b", "c": "other://127.0.0.1:0"}
        a, b, c = [await world.node(name, listen=peer(text)) for name, text in addresses.items()]
        for node, other in ((a, b), (b, c), (c, a)):
            node.knows(other)
            await world.until(lambda node=node, other=other: node.transport.is_up(other.name))
            node.send(other, node.name.encode())
        await world.until(lambda: [a.texts(), b.texts(), c.texts()] == [[b"c"], [b"a"], [b"b"]])

    tell(scenario, certificates_of_this_machine() if has_tls else None)


@pytest.mark.parametrize(("lacks", "reason"), [("tls", "peer speaks TLS"), ("secret", "has a secret")])
def test_node_without_tls_or_the_secret_is_refused_on_another_transport(sockets, caplog, lacks, reason):
    async def scenario(world):
        guarded = await world.node("b", listen=peer(f"unix://{sockets}/b"))
        if lacks == "tls":
            world.certificates = None
        stranger = await world.node("a", **({"secret": None} if lacks == "secret" else {}))
        stranger.knows(guarded)
        await world.until(lambda: reason in caplog.text)
        assert guarded.recorder.events == stranger.recorder.events == []

    tell(scenario, certificates_of_this_machine())


@pytest.mark.parametrize(
    ("scheme", "reason"), [("gone", "unknown transport 'gone'"), ("buggy", "KeyError: 'oops'")]
)
def test_address_whose_transport_is_missing_or_fails_is_dialled_again(
    tmp_path, monkeypatch, caplog, scheme, reason
):
    monkeypatch.setattr(links, "AWAY_MS", 0)

    async def scenario(world):
        node = await world.node("a")
        node.transport.connect("b", peer(f"{scheme}://127.0.0.1:1"))
        dial = node.transport._dials["b", 0]
        await world.until(lambda: dial.failures > 1)
        assert reason in caplog.text

    with installed(tmp_path, {"sadik.transports": {"buggy": "tests.comms.test_transports:Buggy"}}):
        tell(scenario)


def test_error_of_a_listener_names_the_address(sockets):
    async def scenario(world):
        with pytest.raises(OSError, match=f"cannot listen on unix://{sockets}/none/a: No such file"):
            await world.node("a", listen=peer(f"unix://{sockets}/none/a"))

    tell(scenario)
