"""A fork server for test nodes. It imports the server's modules once, which dominates startup.

Each request has a node's arguments, and the descriptors of its control socket and its log. The reply is the
process id. Dead nodes stay zombies, so a late kill cannot hit another process with the same id.
"""

from __future__ import annotations

import atexit
import os
import socket
import subprocess
import sys
from collections.abc import Sequence
from typing import ClassVar, Final

import msgspec

from sadik.env.imports import PYTHON, server_imports
from sadik.env.platforms import EndWithParent

_NUMBER_BYTES: Final = 4
_PROGRAM: Final = "from sadik.testing import nursery; nursery.main()"


class Nursery:
    """Starts the fork server, and sends it requests. The server and its nodes end when the socket closes."""

    _shared: ClassVar[Nursery | None] = None

    def __init__(self) -> None:
        # A stream with length prefixes, because macOS has no SOCK_SEQPACKET.
        self._socket, child_end = socket.socketpair()
        with child_end:
            self._process = subprocess.Popen(
                [*PYTHON, "-c", _PROGRAM, str(child_end.fileno())],
                pass_fds=[child_end.fileno()],
                stdin=subprocess.DEVNULL,
                # A new session keeps Ctrl-C from the server. The tests receive it, and stop their nodes.
                start_new_session=True,
            )

    def start(self, arguments: Sequence[str], control: socket.socket, log: int) -> int:
        """Start ``sadik-node`` with these arguments; returns its process id.

        Raises:
            OSError: The fork server has ended.
        """
        order = msgspec.json.encode(arguments)
        socket.send_fds(self._socket, [len(order).to_bytes(_NUMBER_BYTES)], [control.fileno(), log])
        self._socket.sendall(order)
        answer = self._socket.recv(_NUMBER_BYTES, socket.MSG_WAITALL)
        if not answer:
            raise ConnectionResetError("the process that launches the nodes has exited")
        return int.from_bytes(answer)

    def close(self) -> None:
        """End the fork server, and all nodes that still run."""
        self._socket.close()
        self._process.wait()

    @classmethod
    def shared(cls) -> Nursery:
        """The fork server of this process. It starts on first use, and ends at exit."""
        if cls._shared is None:
            cls._shared = cls()
            atexit.register(cls._shared.close)
        return cls._shared


def serve(orders: socket.socket) -> None:
    """Fork nodes until the other side closes."""
    # The garbage collector skips the imported objects, so forked nodes keep sharing their pages.
    with server_imports():
        # A node would import this module only when it opens its engine.
        from sadik.storage import log_engine  # noqa: F401
        from sadik.testing import control

    end_with_parent = EndWithParent()
    while True:
        length, descriptors, _, _ = socket.recv_fds(orders, _NUMBER_BYTES, 2)
        if not length:
            return
        order = orders.recv(int.from_bytes(length), socket.MSG_WAITALL)
        if child := os.fork():
            for descriptor in descriptors:
                os.close(descriptor)
            orders.sendall(child.to_bytes(_NUMBER_BYTES))
            continue
        code = 1
        try:
            end_with_parent()
            orders.close()
            controlling, log = descriptors
            os.dup2(log, 1)
            os.dup2(log, 2)
            os.close(log)
            code = control.run(msgspec.json.decode(order, type=list[str]), socket.socket(fileno=controlling))
        finally:
            # Skip the exit handlers of the parent.
            os._exit(code)


def main() -> None:
    """Serve the socket whose descriptor is the argument."""
    serve(socket.socket(fileno=int(sys.argv[1])))
