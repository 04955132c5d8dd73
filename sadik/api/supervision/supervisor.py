"""The supervisor: starts the processes of a node, restarts them when they die or hang, and stops them.

Each child (``child.py``) sends its ``ChildState`` over a socket pair, on every change and as a heartbeat. The
supervisor serves no requests and has neither threads nor an event loop, so it can fork safely. Its children
share the memory of the imported modules, start almost instantly, and run the supervisor's version of Sadik.
The operating system kills them when the supervisor dies.
"""

from __future__ import annotations

import contextlib
import logging
import os
import selectors
import signal
import socket
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from typing import Final

import msgspec

import sadik
from sadik.api import process
from sadik.api.logs import announce, configure_logging
from sadik.api.memory import SharedMemoryUsage
from sadik.api.supervision.child import BEAT_S, MESSAGE_BYTES_MAX, Child, ChildState
from sadik.api.supervision.directory import DataDirectory, needs_supervisor
from sadik.api.supervision.ports import Ports
from sadik.config import LogConfig, NodeConfig
from sadik.env.backoff import Backoff
from sadik.env.clock import SystemClock
from sadik.env.files import SystemFiles
from sadik.env.platforms import EndWithParent
from sadik.env.service_manager import notify
from sadik.errors import InvalidRequest
from sadik.node.policies import Policies
from sadik.settings import Address

log = logging.getLogger("sadik.supervisor")

Guard = Callable[[Callable[[], int], LogConfig], int]
"""Runs a function, and turns its failure into a log line and an exit code."""

_PAUSES: Final = Backoff(50, 10_000)
"""The backoff before a process is restarted. It grows while the process keeps dying."""
_STEADY_NS: Final = 60_000_000_000
"""After a process has lived this long, its restart backoff is reset."""
SILENT_BEATS_MAX = 60
"""The supervisor kills a process that misses this many heartbeats.

A health probe would not detect it, because most connections reach the other processes.
"""
_WRONG_FORMAT: Final = 4
"""Exit code of a process that the cluster or its directory refuses. Another start would not help."""
_SIGNALS: Final = (*process.STOP_SIGNALS, *process.IGNORED_SIGNALS)


def run(config: NodeConfig, guard: Guard) -> int:
    """Run a node of one or several processes until a stop signal or a final leave; returns the exit code.

    Raises:
        SadikError, OSError: The node could not start.
    """
    # Report a bad policy once, before any process starts or joins a cluster.
    Policies().with_installed(config)
    files = SystemFiles()
    if not needs_supervisor(config, files):
        return process.run(config)
    if not sys.platform.startswith("linux"):
        raise InvalidRequest("--processes above 1 is only supported on Linux")
    configure_logging(config.log)
    with contextlib.closing(DataDirectory(config, files)) as directory:
        count = max(directory.wanted, *directory.found, 1)
        with contextlib.closing(Ports(config, count)) as ports:
            return Supervisor(config, directory, ports, guard).run()


@dataclass(slots=True)
class _ChildSlot:
    """The supervisor's record of one process, across its restarts.

    Attributes:
        channel: The socket to the process; None while it does not run.
        deaths: The number of early exits in a row.
        due_ns: When the process is to be started.
        silent_beats: Heartbeats that the process has missed since its last message.
        has_opened: The process has opened its directory at least once.
        has_left: The process has ended after it left the cluster on request.
    """

    number: int
    pid: int = 0
    channel: socket.socket | None = None
    state: ChildState = field(default_factory=ChildState)
    started_ns: int = 0
    deaths: int = 0
    due_ns: int = 0
    silent_beats: int = 0
    has_opened: bool = False
    has_left: bool = False


class Supervisor:
    """Keeps the processes of one node running."""

    def __init__(self, config: NodeConfig, directory: DataDirectory, ports: Ports, guard: Guard) -> None:
        self._config = config
        self._directory = directory
        self._ports = ports
        self._guard = guard
        self._clock = SystemClock()
        self._memory = SharedMemoryUsage()
        self._selector = selectors.PollSelector()
        self._end_with_parent = EndWithParent()
        self._slots = {number: _ChildSlot(number) for number in (1, *directory.found)}
        self._node = directory.node
        self._is_new = directory.node is None
        self._first: Address | None = config.advertise or (config.peer if config.peer.is_settled else None)
        self._is_ready = self._is_stopping = False
        self._code = self._beat_ns = 0
        self._wakeup = socket.socketpair()

    def run(self) -> int:
        """Supervise until all processes have stopped; returns the exit code of the first that has failed."""
        with self._signals():
            while not self._is_stopping or self._running():
                self._start_due()
                for key, _ in self._selector.select(self._pause_s()):
                    if key.data is None:
                        self._on_signals(self._wakeup[0].recv(MESSAGE_BYTES_MAX))
                    else:
                        self._on_message(key.data)
                self._kill_hanging()
                self._release_drained()
                self._announce_if_ready()
        have_left = [slot.has_left for slot in self._slots.values()]
        if any(have_left) and not all(have_left):
            log.error("only some processes have left the cluster; run `sadik remove %s`", self._node)
            self._code = self._code or _WRONG_FORMAT
        log.info("stopped")
        return self._code

    @contextlib.contextmanager
    def _signals(self) -> Iterator[None]:
        """Let signals wake the loop."""
        reader, writer = self._wakeup
        writer.setblocking(False)
        self._selector.register(reader, selectors.EVENT_READ)
        before = {number: signal.signal(number, lambda *_: None) for number in _SIGNALS}
        # The system would otherwise discard the exit codes, if whoever started this process ignores SIGCHLD.
        before[signal.SIGCHLD] = signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.set_wakeup_fd(writer.fileno())
        try:
            with reader, writer:
                yield
        finally:
            signal.set_wakeup_fd(-1)
            for number, handler in before.items():
                signal.signal(number, handler)

    def _running(self) -> list[_ChildSlot]:
        return [slot for slot in self._slots.values() if slot.channel is not None]

    def _startable(self) -> list[_ChildSlot]:
        """Processes that wait for their start. Further ones need the name and the address of the first."""
        is_known = self._node is not None and self._first is not None
        waiting = [slot for slot in self._slots.values() if slot.channel is None]
        return [slot for slot in waiting if not self._is_stopping and (is_known or slot.number == 1)]

    def _pause_s(self) -> float:
        due_ns = min([self._beat_ns, *(slot.due_ns for slot in self._startable())])
        return max(0, due_ns - self._clock.monotonic_ns()) / 1e9

    # Starts.

    def _start_due(self) -> None:
        for slot in self._startable():
            if slot.due_ns <= self._clock.monotonic_ns():
                slot.started_ns = self._clock.monotonic_ns()
                try:
                    self._start(slot)
                except (OSError, InvalidRequest) as error:
                    self._schedule_restart(slot, f"failed to start: {error}", 1)

    def _start(self, slot: _ChildSlot) -> None:
        config = self._ports.config_of(slot.number, self._node, self._first)
        if slot.has_opened:
            # The operator has accepted only the losses that existed at the node's start.
            storage = replace(config.storage, accept_loss=False, accept_old_copy=False)
            config = replace(config, storage=storage)
        parent_end, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        blocked = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
        try:
            with child_end:
                if not (pid := os.fork()):
                    self._run_child(config, parent_end, child_end)
        except OSError:
            parent_end.close()
            raise
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
        slot.pid, slot.channel, slot.state = pid, parent_end, ChildState()
        self._selector.register(parent_end, selectors.EVENT_READ, slot)

    def _run_child(self, config: NodeConfig, parent_end: socket.socket, channel: socket.socket) -> None:
        """Run a process in the child of a fork. The call never returns."""
        code = 1
        try:
            self._end_with_parent()
            signal.set_wakeup_fd(-1)
            for number in _SIGNALS:
                signal.signal(number, signal.SIG_DFL if number in process.STOP_SIGNALS else signal.SIG_IGN)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
            for inherited in (parent_end, *self._wakeup, *(slot.channel for slot in self._slots.values())):
                if inherited is not None:
                    inherited.close()
            # Only the supervisor speaks to the service manager.
            os.environ.pop("NOTIFY_SOCKET", None)
            self._directory.close()
            self._ports.close()
            child = Child(config, self._ports, channel, wanted=self._directory.wanted, is_new=self._is_new)
            code = self._guard(lambda: child.run(self._memory), config.log)
            sys.stderr.flush()
        finally:
            # The supervisor's own cleanup must not run here.
            os._exit(code)

    # Events.

    def _on_signals(self, numbers: bytes) -> None:
        for number in map(signal.Signals, numbers):
            if number in process.STOP_SIGNALS:
                self._stop()
            else:
                log.info("ignoring %s; send SIGTERM to stop the node", number.name)

    def _on_message(self, slot: _ChildSlot) -> None:
        assert slot.channel is not None, "only the channels of running processes are watched"
        try:
            message = slot.channel.recv(MESSAGE_BYTES_MAX)
        except ConnectionResetError:
            # The process has left a message unread. Its own last messages can still be read.
            return
        if not message:
            self._on_end(slot)
            return
        state, slot.silent_beats = msgspec.json.decode(message, type=ChildState), 0
        has_changed, slot.state = state != slot.state, state
        if not has_changed or not state.node or state.is_drained:
            return
        slot.has_opened = True
        try:
            self._directory.note_opened(slot.number)
        except OSError as error:
            # The directories themselves say which processes there are.
            log.warning("cannot save the list of processes: %s", error)
        if slot.number == 1:
            self._node, self._first = state.node, Address.parse_peer(state.advertised)
            for number in state.needed:
                self._slots.setdefault(number, _ChildSlot(number))

    def _kill_hanging(self) -> None:
        """Kill processes that have missed too many heartbeats.

        Heartbeats are counted instead of time, because the supervisor itself may have been paused.
        """
        now_ns = self._clock.monotonic_ns()
        if now_ns < self._beat_ns:
            return
        self._beat_ns = now_ns + int(BEAT_S * 1e9)
        # A process that opens or closes its logs sends nothing, for as long as the disk takes.
        for slot in self._running():
            if slot.state.node and not slot.state.is_drained:
                slot.silent_beats += 1
                if slot.silent_beats == SILENT_BEATS_MAX:
                    log.error("process %d is unresponsive; killing it", slot.number)
                    os.kill(slot.pid, signal.SIGKILL)

    def _on_end(self, slot: _ChildSlot) -> None:
        assert slot.channel is not None, "the process has already exited"
        self._selector.unregister(slot.channel)
        slot.channel.close()
        state, slot.channel, slot.state = slot.state, None, ChildState()
        code = os.waitstatus_to_exitcode(os.waitpid(slot.pid, 0)[1])
        self._memory.report(slot.number, 0)
        slot.has_left = state.has_left
        if state.is_spare:
            self._delete(slot)
        elif self._is_stopping:
            # A process that has not installed its handlers yet dies of the stop signal, which is no failure.
            if code and -code not in process.STOP_SIGNALS:
                self._code = self._code or max(code, 1)
        elif state.has_left:
            self._stop()
        elif code < 0:
            self._schedule_restart(slot, f"was killed by {signal.strsignal(-code)} ({-code})", 1)
        else:
            self._schedule_restart(slot, f"exited with code {code}", code)

    def _schedule_restart(self, slot: _ChildSlot, what: str, code: int) -> None:
        """Start a process again after a pause. If the node is still starting, the whole start fails."""
        if code == _WRONG_FORMAT or not (self._is_ready or slot.has_opened):
            log.error("process %d %s; stopping the node", slot.number, what)
            self._code = self._code or code or 1
            self._stop()
            return
        now_ns = self._clock.monotonic_ns()
        slot.deaths = 1 if now_ns - slot.started_ns > _STEADY_NS else slot.deaths + 1
        pause_ms = _PAUSES.after(slot.deaths)
        slot.due_ns = now_ns + int(pause_ms * 1_000_000)
        log.warning("process %d %s; restarting it in %d ms", slot.number, what, pause_ms)

    def _delete(self, slot: _ChildSlot) -> None:
        del self._slots[slot.number]
        try:
            self._directory.delete(slot.number)
        except OSError as error:
            log.warning("cannot delete the directory of process %d: %s", slot.number, error)
        else:
            log.info("process %d has handed off its data; deleted its directory", slot.number)

    def _announce_if_ready(self) -> None:
        states = [slot.state for slot in self._slots.values()]
        if (
            self._is_ready
            or self._is_stopping
            or not all(s.is_serving and not s.is_arranging for s in states)
        ):
            return
        self._is_ready = True
        config, ports, first = self._config, self._ports, self._slots[1].state
        optional = {"resp-cluster": first.resp_cluster, "probe": ports.probe and ports.probe.address}
        more = "".join(f"{name}={address} " for name, address in optional.items() if address)
        announce(
            f"sadik-node {sadik.__version__} ready: node={first.node} cluster={first.cluster} "
            f"resp={ports.resp.address} http={ports.http.address} peer={first.peer} "
            f"{more}processes={self._directory.wanted} engine={config.storage.engine} "
            f"sync={config.storage.sync} data={config.data_directory}",
            config.log,
        )
        notify("READY=1")

    # The stop.

    def _stop(self) -> None:
        if not self._is_stopping:
            self._is_stopping = True
            notify("STOPPING=1")
            log.info("stopping")
            for slot in self._running():
                os.kill(slot.pid, signal.SIGTERM)

    def _release_drained(self) -> None:
        """Let drained processes close their links, unless clients of other stopping processes need them."""
        running = self._running()
        if self._is_stopping and any(slot.state.node and not slot.state.is_drained for slot in running):
            return
        for slot in running:
            if slot.state.is_drained and slot.channel is not None:
                slot.channel.shutdown(socket.SHUT_WR)
