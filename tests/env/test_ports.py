"""``[::]`` listens on IPv6, and also on IPv4 if the port is free there."""

from __future__ import annotations

import asyncio
import socket
from contextlib import ExitStack, closing

import pytest

from sadik.env.ports import SharedPort, open_port
from sadik.settings import Address

IPV4, IPV6 = "127.0.0.1", "::1"
EVERYWHERE = "::"


def reached(port: int) -> list[str]:
    """The loopback addresses at which the port accepts connections."""
    found = []
    for host in (IPV4, IPV6):
        try:
            socket.create_connection((host, port), timeout=5).close()
        except ConnectionRefusedError:
            continue
        found.append(host)
    return found


def run(address: Address, *, ipv6_only: bool = False) -> list[str]:
    async def scenario() -> list[str]:
        server = await open_port(asyncio.Protocol, address, ipv6_only=ipv6_only)
        try:
            return reached(server.sockets[0].getsockname()[1])
        finally:
            server.close()

    return asyncio.run(scenario())


@pytest.mark.parametrize(
    ("host", "ipv6_only", "expected"),
    [
        (EVERYWHERE, False, [IPV4, IPV6]),
        (EVERYWHERE, True, [IPV6]),
        ("0.0.0.0", False, [IPV4]),
        (IPV4, False, [IPV4]),
        (IPV6, False, [IPV6]),
    ],
)
def test_port_is_open_at_the_addresses_that_are_named(
    host: str, ipv6_only: bool, expected: list[str]
) -> None:
    assert run(Address(host, 0), ipv6_only=ipv6_only) == expected


@pytest.mark.parametrize("host", ["0.0.0.0", IPV4])
def test_ipv4_port_of_another_program_is_left_to_it(host: str, caplog: pytest.LogCaptureFixture) -> None:
    """The node serves only IPv6, and logs that."""
    with socket.create_server((host, 0)) as other:
        port = other.getsockname()[1]
        assert run(Address(EVERYWHERE, port)) == [IPV4, IPV6]
        other.settimeout(5)
        other.accept()[0].close()
    assert caplog.messages == [
        f"[::]:{port} accepts no IPv4 connections: another program is using that port for IPv4"
    ]


def test_port_that_is_in_use_is_an_error() -> None:
    with socket.create_server((EVERYWHERE, 0), family=socket.AF_INET6) as other:
        taken = Address(EVERYWHERE, other.getsockname()[1])
        with pytest.raises(OSError, match="in use"):
            run(taken)


@pytest.mark.parametrize(("host", "hosts"), [(IPV4, [IPV4]), (EVERYWHERE, [IPV4, IPV6])])
def test_a_shared_port_is_reserved_against_other_nodes(host: str, hosts: list[str]) -> None:
    """This holds even while no process listens, as during startup."""
    with ExitStack() as stack:
        port = stack.enter_context(closing(SharedPort(Address(host, 0))))
        assert reached(port.address.port) == []
        for _ in range(3):
            with pytest.raises(OSError, match="in use"):
                SharedPort(port.address)
            with pytest.raises(OSError, match="in use"):
                socket.create_server((IPV4, port.address.port))
            for listener in port.sockets():
                stack.enter_context(listener).listen()
        assert reached(port.address.port) == hosts
    SharedPort(port.address).close()
