"""Plays a scenario: its nodes run in virtual time, and each command's output says what happened.

==================================  ===================================================================
``cluster A B C [for KEY] [o=v]``   the first command names the nodes. With ``for KEY``, A is the first
                                    node to hold that key, B the second, and so on. Options are fields of
                                    ``Shape``: ``sync=always``, ``exchange_interval=2s``. With ``spares=1``
                                    the last node is a member, and holds nothing yet. ``sites=Oslo,Rome``
                                    spreads the nodes over sites; A is at the first one.
``alice@A> SET cart milk``          a client sends a command to a node. ``CONTEXT`` stands for what it
                                    received last for the key, ``""`` for nothing.
``split A | B C``, ``split A > B``  nothing passes between two sides; or from A to B, one way
``heal``                            ends all splits
``kill A``, ``start A``             kills A as SIGKILL does; starts A on the same disk
``kill A at SETS 2``                kills A when it is about to send its second SETS frame
``power-cut A``, ``wipe A``         A may lose its unsynced data; empties the disk of A, which is down
``pause A``, ``resume A``           SIGSTOP, SIGCONT
``clock A +300``                    A's wall clock is wrong by milliseconds
``join D``, ``leave A``             an operator changes the layout, through the first node that is up;
                                    ``replace A D``: D takes A's place; ``revert`` takes the change back
``layout``                          prints each node's layout, and whether data still moves
``wait 2s``                         time passes
``settle``                          waits until views agree, hints are delivered and replicas are equal
``show KEY``                        prints each node's versions of the key
``hints``                           prints which nodes keep hints, and for whom
``listen exchange``, ``gossip``     also prints the frames of exchange or gossip; ``listen requests``
                                    turns that off
==================================  ===================================================================

A line of output is a message, with the milliseconds since the command, or a reply to a client. A message that
a network partition blocks is marked.
"""

from __future__ import annotations

import asyncio
import random
import re
import shlex
from collections.abc import Callable, Coroutine
from functools import partial
from itertools import product
from math import exp
from typing import Any, Final

from sadik.causality.context import context_key, decode_context
from sadik.client.connection import Connection, Lost
from sadik.client.replies import ErrorReply, encode
from sadik.comms.messages import REPLY, Kind
from sadik.errors import InvalidContext, InvalidRequest, SadikError
from sadik.kernels.buffers import Buffer
from sadik.sim.clients.client import client_host
from sadik.sim.clients.replies import Connections
from sadik.sim.fault_names import known_name
from sadik.sim.history import History, Setup
from sadik.sim.nodes.cluster import FORMED_S, NotInTime, SimCluster, formed_disks, without_logs
from sadik.sim.nodes.node import SimNode
from sadik.sim.nodes.witness import BUCKET
from sadik.sim.profiles.operators import change_layout
from sadik.sim.records.trace import EventLog
from sadik.sim.records.words import BACKGROUND_KINDS, Captions, DisplayNames, FrameReader, text
from sadik.sim.runtime.loop import Process, VirtualLoop
from sadik.sim.runtime.loop import run as run_loop
from sadik.sim.runtime.path import LinkConditions
from sadik.sim.scenarios.scenario import Scenario, ScenarioCommand, ScenarioError, cluster_of, milliseconds_of
from sadik.sim.scenarios.stage_log import StageLog
from sadik.sim.shape import Shape

LATENCY_S: Final = 0.001
LINGER_S: Final = 0.05
"""The wait after a reply, so that the request's remaining messages appear in its output."""
TIMEOUT_S: Final = 5.0
SETTLE_S: Final = 60.0
_POLL_S: Final = 0.01
_HOUR_MS: Final = 3_600_000
_CLIENT_LINE: Final = re.compile(r"([A-Za-z][\w-]*)@([\w-]+)>\s+(.+)")
_CONTEXT_VERBS: Final = (b"SADIK.PUT", b"SADIK.DEL")
_KINDS_BY_TOPIC: Final = {
    "requests": frozenset[int](),
    "exchange": frozenset({int(Kind.EXCHANGE), Kind.EXCHANGE | REPLY}),
    "gossip": frozenset({int(Kind.GOSSIP), Kind.GOSSIP | REPLY, int(Kind.VOTE), Kind.VOTE | REPLY}),
}


def play(scenario: Scenario, history: History | None = None) -> list[list[str]]:
    """Play a scenario, and return the output of each command.

    Args:
        history: An empty history, which gets the records for a run file.
    Raises:
        ScenarioError: A command cannot be carried out.
    """
    commands = scenario.commands
    if not commands or not commands[0].text.startswith("cluster "):
        raise ScenarioError(
            commands[0].line if commands else 1, "a scenario must begin with: cluster NODE..."
        )
    first, *rest = commands
    loop = VirtualLoop(_ConstantRandom(0))
    loop.now_s += FORMED_S
    try:
        stage = Stage(loop, first.text.split()[1:], history)
    except InvalidRequest as error:
        loop.close()
        raise ScenarioError(first.line, str(error)) from None
    with without_logs():
        return run_loop(_play(stage, rest, scenario.title), lambda: loop)


async def _play(stage: Stage, commands: list[ScenarioCommand], title: str) -> list[list[str]]:
    await stage.begin()
    outputs = [[], *[await _perform(stage, command) for command in commands]]
    stage.finish(title)
    return outputs


async def _perform(stage: Stage, command: ScenarioCommand) -> list[str]:
    try:
        return await stage.perform(command.text)
    except (InvalidRequest, NotInTime) as error:
        raise ScenarioError(command.line, str(error)) from None


class _ConstantRandom(random.Random):
    """A generator without randomness, with which each exponential delay equals its mean."""

    def random(self) -> float:
        return 1 - exp(-1)


class _FrameListener(EventLog):
    """An event log that passes the frames between nodes to a callback.

    Attributes:
        on_frame: Called with sender, receiver, kind, request and payload, before the frame is sent.
        on_note: Called with the kind and the details of each other event.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        super().__init__(now)
        self.on_frame: Callable[[str, str, int, int, bytes], None] = lambda *frame: None
        self.on_note: Callable[..., None] = lambda *event: None
        self._streams: dict[int, FrameReader] = {}

    def note(self, kind: str, *details: object) -> None:
        self.on_note(kind, *details)

    def sent(self, sender: str, receiver: str, connection: int, data: bytes, peers: bool) -> None:
        if peers:
            for frame in self._streams.setdefault(connection, FrameReader()).feed(data):
                self.on_frame(sender, receiver, frame.kind, frame.request, bytes(frame.payload))


class _ScenarioClient:
    """A client of a scenario, with its connections and the contexts that it has received.

    Attributes:
        received: The last context of each key.
    """

    def __init__(self, name: str, number: int) -> None:
        self.number = number
        self.process = Process(name, client_host(number))
        self.received: dict[bytes, bytes] = {}
        self.connections = Connections(BUCKET)

    async def ask(self, connection: Connection, words: list[bytes]) -> object:
        """Send a command. Returns its reply, or ``Lost``."""
        answer = connection.ask(encode(words))
        done, _ = await asyncio.wait([answer], timeout=TIMEOUT_S)
        return answer.result() if done else Lost(f"no answer within {TIMEOUT_S:g} s", sent=True)


class Stage:
    """Runs the commands of one scenario on a simulated cluster.

    Args:
        words: The words after ``cluster``.
        history: Gets the records of a run file.
    Raises:
        InvalidRequest: No such option; too many nodes, or two of one name.
    """

    def __init__(self, loop: VirtualLoop, words: list[str], history: History | None = None) -> None:
        self._loop = loop
        self._names = DisplayNames()
        names, self._ordering_key, options = cluster_of(words)
        self._sites: list[str] = options.pop("sites", [])
        quiet: dict[str, Any] = {"exchange_interval_ms": _HOUR_MS, "sync": "interval"}
        spares = int(options.get("spares", 0))
        if not 0 <= spares < len(names):
            raise InvalidRequest(
                f"spares={spares} must be at least 0 and less than the number of nodes, {len(names)}"
            )
        shape = Shape(**(quiet | options), nodes=len(names) - spares)
        self._aliases, self._names.hasher = names, shape.hasher
        self._trace = _FrameListener(loop.time)
        self._trace.on_frame = self._on_frame
        conditions = LinkConditions(latency_s=LATENCY_S, bytes_per_s=1e12, torn=0.0)
        self._cluster = SimCluster(
            shape, loop, self._trace, "scenario", conditions=conditions, disks=formed_disks(shape), sync_s=0.0
        )
        self._cluster.network.rng = _ConstantRandom(0)
        self._cluster.witness.look = self._on_stored  # type: ignore[assignment]
        self._log = StageLog(self._cluster, history or History())
        self._trace.on_note = self._log.nodes.note
        self._captions = Captions(self._names)
        self._clients: dict[str, _ScenarioClient] = {}
        self._shown_kinds: frozenset[int] = frozenset()
        self._lines: list[str] = []
        self._began_s = loop.now_s
        self._dies_at: dict[str, tuple[int, int]] = {}
        loop.set_exception_handler(self._on_exception)

    async def begin(self) -> None:
        """Start the nodes, and wait until they serve."""
        self._cluster.start()
        await self._cluster.wait_until(self._cluster.is_ready, "all nodes serve", SETTLE_S)
        order = list(self._cluster.nodes)
        if self._ordering_key:
            order[: self._cluster.shape.nodes] = self._cluster.preference(self._ordering_key.encode())
        self._names.nodes.update(zip(order, self._aliases, strict=True))
        self._log.names.nodes.update(self._names.nodes)
        self._name_actors()

    def finish(self, title: str) -> None:
        """Complete the history, after the last command."""
        zones = [self._node(alias).config.zone for alias in self._aliases if self._cluster.shape.zones]
        named = dict(zip(dict.fromkeys(zones), self._sites, strict=False))
        setup = Setup(
            profile="scenario", nodes=tuple(self._aliases), clients=tuple(self._clients), title=title
        )
        setup.sites = tuple(named.get(zone, zone) for zone in zones)
        self._log.finish(setup)

    async def perform(self, line: str) -> list[str]:
        """Run one command, and return its lines of output.

        Raises:
            InvalidRequest: The command is unknown, or cannot run in the present state.
        """
        self._lines = []
        self._began_s = self._loop.now_s
        if found := _CLIENT_LINE.fullmatch(line):
            await self._ask(found[1], self._node(found[2]), _split_words(found[3]))
            return self._lines
        verb, *words = line.split()
        commands = [name.removeprefix("_do_") for name in vars(Stage) if name.startswith("_do_")]
        if (command := known_name(verb.replace("-", "_"), commands)) not in commands:
            raise InvalidRequest(f"unknown command {verb!r}")
        waits: Coroutine[Any, Any, None] | None = getattr(self, f"_do_{command}")(words)
        if waits is not None:
            await waits
        return self._lines

    # Output.

    def _print_line(self, what: str, *, timed: bool = True) -> None:
        if timed:
            what = f"{1000 * (self._loop.now_s - self._began_s):6.1f}  {what}"
        self._lines.append(what)

    def _name_actors(self) -> None:
        """Give display names to the current actors of all serving nodes."""
        for node, names in product(self._cluster.up(), (self._names, self._log.names)):
            names.meet(node.name, node.node.store.actor)
            names.meet(node.name, node.node.fallback.actor, "*")

    def _on_stored(self, node: str, actor: int, key: bytes, encoded: Buffer, *rest: Any) -> None:
        self._name_actors()
        self._names.version_set(key, encoded)

    def _on_frame(self, sender: str, receiver: str, kind: int, request: int, payload: bytes) -> None:
        if self._kills_sender(sender, receiver, kind) or not self._names.nodes:
            return
        if kind in BACKGROUND_KINDS and kind not in self._shown_kinds:
            return
        self._name_actors()
        caption = self._captions.caption(sender, receiver, kind, request, payload)
        path = self._cluster.network.path(
            self._cluster.nodes[sender].host, self._cluster.nodes[receiver].host
        )
        cut = "  (cut off)" if path.closed else ""
        self._print_line(f"{self._names.node(sender)} > {self._names.node(receiver)}  {caption}{cut}")

    def _kills_sender(self, sender: str, receiver: str, kind: int) -> bool:
        """Whether ``kill A at KIND N`` strikes at this frame. If so, drop the frame and schedule the kill.

        The node dies after its earlier frames have arrived, and before any reply comes.
        """
        wanted, left = self._dies_at.get(sender, (-1, 0))
        if kind != wanted:
            return False
        self._dies_at[sender] = (wanted, left - 1)
        if left > 1:
            return False
        del self._dies_at[sender]
        node, host = self._cluster.nodes[sender], self._cluster.nodes[receiver].host
        network = self._cluster.network
        network.close_path(node.host, host)

        def die() -> None:
            network.open_path(node.host, host)
            node.kill()
            self._print_line(f"{self._names.node(sender)} is killed")

        self._loop.post(self._loop.harness, self._loop.now_s + 1.5 * LATENCY_S, die)
        return True

    def _on_exception(self, loop: Any, context: dict[str, Any]) -> None:
        self._print_line(f"{context['message']}: {context.get('exception')!r}")

    # Clients.

    async def _ask(self, name: str, node: SimNode, words: list[bytes]) -> None:
        client = self._clients.get(name)
        if client is None:
            client = self._clients[name] = _ScenarioClient(name, len(self._clients))
        key = words[1] if len(words) > 1 else b""
        for word in filter(None, words[1:]):
            self._names.learn(word)
            self._log.names.learn(word)
        sent = [client.received.get(key, b"") if word == b"CONTEXT" else word for word in words]
        connection = await self._run_as_client(client, client.connections.connect(node.address))
        self._began_s = self._loop.now_s
        note = partial(self._log.request, client.number, node, connection, words, self._log.now_ms())
        if isinstance(connection, Lost):
            note(Lost("cannot be reached", sent=False))
            self._print_line(f"{name}: {self._names.node(node.name)} cannot be reached")
            return
        note(reply := await self._run_as_client(client, client.ask(connection, sent)))
        self._print_line(f"{name}: {self._reply(client, words[0].upper(), key, reply)}")
        await asyncio.sleep(LINGER_S)

    async def _run_as_client[T](self, client: _ScenarioClient, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in a client's process, and return its result."""
        task = self._loop.spawn(client.process, work, client.process.name)
        await asyncio.wait([task])
        return task.result()

    def _reply(self, client: _ScenarioClient, verb: bytes, key: bytes, reply: object) -> str:
        if verb == b"SADIK.GET" and isinstance(reply, list) and len(reply) == 2:
            client.received[key] = reply[0]
            values = " | ".join(text(sibling[0]) for sibling in reply[1])
            return f"{self._format_context(key, reply[0])} {values or '(nothing)'}"
        if verb in _CONTEXT_VERBS and isinstance(reply, bytes):
            client.received[key] = reply
            return self._format_context(key, reply)
        if verb in _CONTEXT_VERBS and reply is None:
            return "done; siblings remain"
        return self._names.with_node_names(_format_reply(reply))

    def _format_context(self, key: bytes, context: bytes) -> str:
        node = self._cluster.up()[0].node
        try:
            entries = decode_context(
                context, self._cluster.shape.digest(key), context_key(node.identity.cluster_id)
            )
        except InvalidContext as error:
            return f"({error})"
        return self._names.clock(key, entries)

    # Commands.

    def _do_split(self, words: list[str]) -> None:
        mark = next((sign for sign in ("|", ">") if sign in words), "")
        if not mark:
            raise InvalidRequest("usage: split A | B, or split A > B")
        index = words.index(mark)
        left, right = self._named_nodes(words[:index]), self._named_nodes(words[index + 1 :])
        for senders, receivers in ((left, right), (right, left))[: 2 if mark == "|" else 1]:
            self._log.begin("split", senders, receivers)
            for sender, receiver in product(senders, receivers):
                self._cluster.network.close_path(sender.host, receiver.host)

    def _do_heal(self, words: list[str]) -> None:
        self._log.end("split")
        nodes = self._cluster.nodes.values()
        for sender in nodes:
            for receiver in nodes:
                while self._cluster.network.path(sender.host, receiver.host).closed:
                    self._cluster.network.open_path(sender.host, receiver.host)

    def _do_kill(self, words: list[str]) -> None:
        if len(words) == 4 and words[1] == "at":
            node = self._node(words[0])
            if words[2] not in Kind.__members__ or not words[3].isdigit():
                raise InvalidRequest("usage: kill A at KIND NUMBER, as in: kill A at SETS 2")
            self._dies_at[node.name] = (Kind[words[2]], int(words[3]))
            return
        for node in self._named_nodes(words, up=True):
            node.kill()

    def _do_power_cut(self, words: list[str]) -> None:
        for node in self._named_nodes(words, up=True):
            node.power_cut(random.Random(0))

    async def _do_start(self, words: list[str]) -> None:
        nodes = self._named_nodes(words, up=False)
        for node in nodes:
            node.start()
        await self._cluster.wait_until(
            lambda: all(node.up or node.failure for node in nodes),
            "each node has started or failed",
            SETTLE_S,
        )
        for node in nodes:
            if node.failure:
                self._print_line(f"{self._names.node(node.name)} failed to start: {node.failure}")

    def _do_wipe(self, words: list[str]) -> None:
        for node in self._named_nodes(words, up=False):
            node.wipe()
            self._log.begin("wiped", [node])

    def _do_pause(self, words: list[str]) -> None:
        for node in self._named_nodes(words, up=True):
            node.pause()

    def _do_resume(self, words: list[str]) -> None:
        for node in self._named_nodes(words, up=True):
            node.resume()

    def _do_clock(self, words: list[str]) -> None:
        if len(words) != 2 or not re.fullmatch(r"[+-]\d+", words[1]):
            raise InvalidRequest("usage: clock A +MILLISECONDS")
        node = self._node(words[0])
        node.clock.offset_ms += int(words[1])
        self._log.end("clock", node)
        if node.clock.offset_ms:
            self._log.begin("clock", [node], detail=str(node.clock.offset_ms))

    async def _do_wait(self, words: list[str]) -> None:
        await asyncio.sleep(milliseconds_of("wait", " ".join(words)) / 1000)

    async def _do_settle(self, words: list[str]) -> None:
        def is_settled() -> bool:
            cluster = self._cluster
            moving = cluster.is_moving() or cluster.hints()
            return cluster.is_agreed() and not moving and not cluster.differences(rot=True)

        await self._cluster.wait_until(is_settled, "the replicas are equal", SETTLE_S)
        await asyncio.sleep(LINGER_S)

    async def _do_join(self, words: list[str]) -> None:
        await self._change_layout("join", words)

    async def _do_leave(self, words: list[str]) -> None:
        await self._change_layout("leave", words)

    async def _do_replace(self, words: list[str]) -> None:
        await self._change_layout("replace", words)

    async def _do_revert(self, words: list[str]) -> None:
        await self._change_layout("revert", words)

    async def _change_layout(self, action: str, words: list[str]) -> None:
        usage = {"replace": "replace A D", "revert": "revert"}.get(action, f"{action} A")
        if len(words) != usage.count(" "):
            raise InvalidRequest(usage)
        named = zip(("node", "with"), (self._node(word).name for word in words), strict=False)
        change = {"action": action, **dict(named)}
        try:
            await self._cluster.act(
                self._cluster.up()[0], lambda node: change_layout(node.administration, change)
            )
        except SadikError as error:
            self._print_line(f"refused: {self._names.with_node_names(str(error))}", timed=False)
        else:
            self._do_layout([])

    def _do_layout(self, words: list[str]) -> None:
        known: dict[str, list[str]] = {}
        for alias in self._aliases:
            if (node := self._node(alias)).up:
                layout = node.node.members.state.layout
                names = " ".join(sorted(self._names.node(name) for name in layout.names))
                step = ("copying", "switched", "settled")[layout.step]
                known.setdefault(f"version {layout.version} of {names}, {step}", []).append(alias)
        for what, aliases in known.items():
            self._print_line(f"{' '.join(aliases)}: {what}", timed=False)

    def _do_listen(self, words: list[str]) -> None:
        if not words or any(word not in _KINDS_BY_TOPIC for word in words):
            raise InvalidRequest(f"listen takes one or more of {', '.join(_KINDS_BY_TOPIC)}")
        self._shown_kinds = frozenset().union(*(_KINDS_BY_TOPIC[word] for word in words))

    def _do_show(self, words: list[str]) -> None:
        for word in words:
            key = word.encode()
            primaries = self._cluster.preference(key)[: self._cluster.shape.n]
            for name in sorted(
                self._cluster.nodes, key=lambda name: self._aliases.index(self._names.node(name))
            ):
                node = self._cluster.nodes[name]
                held = self._cluster.stored_sets(node.node) if node.up else {}
                if name in primaries or key in held:
                    what = self._format_stored(key, held.get(key, b"")) if node.up else "down"
                    of = f" {word}" if len(words) > 1 else ""
                    self._print_line(f"{self._names.node(name)}{of}  {what}", timed=False)

    def _format_stored(self, key: bytes, encoded: bytes | None) -> str:
        return "unreadable" if encoded is None else self._names.version_set(key, encoded)

    def _do_hints(self, words: list[str]) -> None:
        for node in self._cluster.up():
            for owner, share in node.node.hints.owners().items():
                if share.hints:
                    noun = "hint" if share.hints == 1 else "hints"
                    keeper, other = self._names.node(node.name), self._names.node(str(owner))
                    self._print_line(f"{keeper} keeps {share.hints} {noun} for {other}", timed=False)
        if not self._lines:
            self._print_line("no hints", timed=False)

    # Names of nodes.

    def _node(self, alias: str) -> SimNode:
        for name, known in self._names.nodes.items():
            if known == alias:
                return self._cluster.nodes[name]
        raise InvalidRequest(f"unknown node {alias!r}")

    def _named_nodes(self, aliases: list[str], up: bool | None = None) -> list[SimNode]:
        if not aliases:
            raise InvalidRequest("missing node name")
        found = [self._node(alias) for alias in aliases]
        for alias, node in zip(aliases, found, strict=True):
            if up is not None and node.alive is not up:
                raise InvalidRequest(f"{alias} is {'down' if up else 'up'}")
        return found


def _split_words(line: str) -> list[bytes]:
    try:
        return [word.encode() for word in shlex.split(line)]
    except ValueError as error:
        raise InvalidRequest(f"{error}: {line}") from None


def _format_reply(reply: object) -> str:
    """Format a reply for the output."""
    match reply:
        case None:
            return "nil"
        case bytes():
            return text(reply)
        case ErrorReply():
            return f"error: {reply.text}"
        case Lost():
            return f"{reply.reason} ({'unknown' if reply.sent else 'not sent'})"
        case list():
            return f"[{', '.join(map(_format_reply, reply))}]"
    return str(reply)
