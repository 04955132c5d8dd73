"""A pause lasts its full time, unless an urgent socket has input."""

from __future__ import annotations

import os
import select
import socket
import sys
import threading
import time
from contextlib import closing

import pytest

from sadik.env.sockets import UrgentSockets, wait_before_close_ns


@pytest.fixture
def urgent():
    with closing(UrgentSockets()) as sockets:
        yield sockets


@pytest.fixture
def pair():
    local, remote = socket.socketpair()
    with local, remote:
        yield local, remote


def seconds_of(urgent, seconds):
    began = time.monotonic()
    urgent.pause(seconds)
    return time.monotonic() - began


def test_a_pause_lasts_its_time_while_the_sockets_are_silent(urgent, pair):
    urgent.add(pair[0].fileno())
    assert seconds_of(urgent, 0.05) >= 0.05


def test_input_ends_a_pause_and_stays_in_its_socket(urgent, pair):
    local, remote = pair
    urgent.add(local.fileno())
    sender = threading.Timer(0.02, remote.send, [b"x"])
    sender.start()
    assert seconds_of(urgent, 20) < 10
    sender.join()
    assert local.recv(1) == b"x"


def test_input_of_a_removed_socket_ends_no_pause(urgent, pair):
    local, remote = pair
    urgent.add(local.fileno())
    urgent.remove(local.fileno())
    remote.send(b"x")
    assert seconds_of(urgent, 0.05) >= 0.05


def test_a_socket_may_reuse_the_descriptor_of_a_closed_one(urgent, pair):
    local, remote = pair
    number = os.dup(remote.fileno())
    urgent.add(number)
    os.dup2(local.fileno(), number)
    try:
        urgent.add(number)
        remote.send(b"x")
        assert seconds_of(urgent, 20) < 10
    finally:
        os.close(number)
    urgent.remove(number)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has these timestamps")
@pytest.mark.parametrize("is_answered", [False, True])
def test_the_kernel_reports_how_long_a_client_waited_before_it_closed(is_answered):
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        listener.accept()[0] as accepted,
    ):
        # The kernel's clock is real, so time passes in waits on the idle listener.
        client.sendall(b"request")
        accepted.recv(99)
        assert not select.select([listener], [], [], 0.1)[0]
        if is_answered:
            accepted.sendall(b"reply")
        client.shutdown(socket.SHUT_WR)
        accepted.recv(99)
        assert not select.select([listener], [], [], 0.1)[0]
        closed_ns, reset_ns = (
            wait_before_close_ns(accepted, is_reset=is_reset) for is_reset in (False, True)
        )
    assert (closed_ns, reset_ns) == (0, 0) if is_answered else 5e7 < closed_ns < reset_ns - 5e7
    assert wait_before_close_ns(accepted, is_reset=True) == 0
