"""Remote calls between the processes of one node, for operator commands such as a repair.

An operator's request reaches one process, which must pass it on to the others. Each process registers
handlers by name (``serve``), and a PROCESS request names a handler and its arguments. Only processes of the
same node may call them.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

from sadik.comms.endpoint import Endpoint, all_replies, replies_in
from sadik.comms.messages import Kind, Packed
from sadik.comms.peers import Peers
from sadik.comms.time_limits import REQUEST_ROUND_TRIPS
from sadik.errors import InvalidRequest, Unavailable
from sadik.ids import NodeId, node_of, process_number
from sadik.members.membership import Membership


class ProcessRequest(Packed, frozen=True):
    """PROCESS: the name of a handler, and its arguments. The reply is a list with the handler's result."""

    name: str
    arguments: tuple[Any, ...]


class LocalProcesses:
    """Passes operator commands to the other processes of this node, and runs theirs.

    Attributes:
        waits: The reason why the node does not have the wanted number of processes yet, or empty. In the
            first process, ``api/supervision/child.py`` sets it for the overview.
    """

    def __init__(self, members: Membership, peers: Peers, timeout_ms: int) -> None:
        self.waits = ""
        self.me = members.me
        self._members = members
        self._peers = peers
        self._timeout_ms = timeout_ms
        self._handlers: dict[str, Callable[..., Any]] = {}
        # The timeout allows for a layout commit, in which the first process asks other nodes for their votes,
        # and then gossips with them.
        self._endpoint: Endpoint[ProcessRequest, tuple[Any]] = Endpoint(
            peers,
            Kind.PROCESS,
            ProcessRequest,
            tuple[Any],
            self._answer,
            timeout_ms=timeout_ms,
            round_trips=REQUEST_ROUND_TRIPS,
        )

    def names(self) -> list[NodeId]:
        """Return the other processes of this node that are members, sorted by process number."""
        node = node_of(self.me)
        others = (name for name in self._members.present() - {self.me} if node_of(name) == node)
        return sorted(others, key=process_number)

    def serve(self, name: str, handler: Callable[..., Any]) -> None:
        """Register the handler of a command from other processes.

        The handler returns plain values, or an awaitable.
        """
        self._handlers[name] = handler

    async def ask(self, name: str, *arguments: object, wait_ms: int = 0) -> list[Any]:
        """Run a command on all other processes of this node, and return their results.

        Args:
            wait_ms: How long the command itself may take.
        Raises:
            Unavailable: A process is down. The command is then sent to no process.
            SadikError: The error of a process.
        """
        names = self.names()
        if down := [other for other in names if not self._peers.is_up(other)]:
            raise Unavailable(f"process {', '.join(down)} of this node is down")
        request = ProcessRequest(name, arguments)
        outcomes = await self._endpoint.ask_all(names, request, timeout_ms=self._timeout_ms + wait_ms)
        return [result for (result,) in all_replies(outcomes).values()]

    async def ask_live(self, name: str, *arguments: object) -> list[Any]:
        """Like ``ask``, but leaves out the processes that do not answer."""
        outcomes = await self._endpoint.ask_all(self.names(), ProcessRequest(name, arguments))
        return [result for (result,) in replies_in(outcomes).values()]

    async def at_first(self, name: str, *arguments: object, wait_ms: int = 0) -> Any:
        """Run a command on the first process, or here while the first is down, and return the result.

        Raises:
            SadikError: The error of the command, or of the connection.
        """
        # The first process has the name of the node.
        first, request = node_of(self.me), ProcessRequest(name, arguments)
        if first == self.me or not self._peers.is_up(first):
            return await self._run_handler(request)
        return (await self._endpoint.call(first, request, timeout_ms=self._timeout_ms + wait_ms))[0]

    async def _answer(self, sender: NodeId, request: ProcessRequest) -> tuple[Any]:
        if node_of(sender) != node_of(self.me) or request.name not in self._handlers:
            raise InvalidRequest(f"{self.me} does not accept the command {request.name[:40]!r} from {sender}")
        return (await self._run_handler(request),)

    async def _run_handler(self, request: ProcessRequest) -> Any:
        result = self._handlers[request.name](*request.arguments)
        return await result if inspect.isawaitable(result) else result
