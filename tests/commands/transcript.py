"""Transcripts: commands, faults and the right replies as text, played on three nodes in virtual time.

A file in ``transcripts/`` holds several. Lines that begin with ``#`` are comments::

    == a title                       begins a transcript
    buckets: plain                   only these of plain, exact
    ways: alone pipeline             only these of alone, pipeline, multi, eval
    RPUSH $q x y -> 2                a command of the client at the node ``here``, and its reply
    @next LLEN $q -> 2               of a client at another node: ``next`` or ``last``
    @next.w BLPOP $p 0 -> waits      of a further client there, which gets no reply for now
    @next.w -> ["$p", "x"]           the reply that this client gets now; or ``waits``, still
    ! cut here                       a fault

A transcript is played once with each node as ``here``, in each way. Commands of one client that follow each
other are a *block*: one pipeline, one MULTI or one script. An empty line ends a block. A block that has a
transaction or a script of its own is not wrapped in another, and a command that waits is sent alone.

Words are split as by a shell. ``$name`` is a key; all of them have one tag, and each play has its own.

Replies are written as in Python: ``2``, ``"text"``, ``["a", 1]``, ``nil``, and ``OK`` or any other bare word
for a status. ``{"a", "b"}`` is an array in any order, and ``{"field": "value"}`` one of pairs in any order.
``error("ERR no such")`` is an error that begins so, and ``between(1, 9)`` a number, both ends included.

Faults are ``cut NODE``, ``heal``, ``kill NODE``, ``start NODE``, ``pass SECONDS``, and ``miss NODE``: that is
a cut, after whose ``heal`` the node is not told of the writes that it has missed.
"""

from __future__ import annotations

import ast
import re
import shlex
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.commands.nodes import BUCKETS, WAYS, Caller, Error, Nodes, Status

FOLDER = Path(__file__).with_name("transcripts")
ROLES = ("here", "next", "last")
WAKEUP_S = 0.25
"""A woken client gets its reply within this time. A client without a reply by then counts as blocked."""

_KEY = re.compile(r"\$(\w+)")
_COMMAND = re.compile(r"(?:@(?P<client>\S+) +)?(?P<words>.*?) *-> (?P<reply>.+)")
_NEVER_WRAPPED = {"MULTI", "EXEC", "DISCARD", "WATCH", "UNWATCH", "EVAL"}


@dataclass(frozen=True)
class Line:
    """A command and its expected reply. Without ``words``, only a reply to an earlier command."""

    number: int
    client: str
    words: str
    reply: str

    @property
    def is_single(self) -> bool:
        return not self.words or self.reply == "waits"


@dataclass(frozen=True)
class Fault:
    verb: str
    operand: str = ""


@dataclass
class Transcript:
    file: str
    title: str
    buckets: tuple[str, ...] = BUCKETS
    ways: tuple[str, ...] = WAYS
    steps: list[list[Line] | Fault] = field(default_factory=list)


def read(file: str, text: str) -> list[Transcript]:
    """Parse the transcripts in the text of a file."""
    transcripts: list[Transcript] = []
    block: list[Line] = []
    for number, line in enumerate(map(str.strip, text.splitlines()), 1):
        name, _, rest = line.partition(" ")
        if line.startswith("#"):
            continue
        if name in ("", "==", "!"):
            block = []
            if name == "==":
                transcripts.append(Transcript(file, rest))
            elif name == "!":
                transcripts[-1].steps.append(Fault(*rest.split()))
        elif name in ("buckets:", "ways:"):
            assert set(rest.split()) <= set(BUCKETS if name == "buckets:" else WAYS), f"{file}:{number}"
            setattr(transcripts[-1], name[:-1], tuple(rest.split()))
        else:
            parts = _COMMAND.fullmatch(line)
            assert parts is not None, f"{file}:{number}: a command needs '-> reply'"
            parsed = Line(number, parts["client"] or "here", parts["words"], parts["reply"])
            if not block or block[-1].client != parsed.client or block[-1].is_single or parsed.is_single:
                block = []
                transcripts[-1].steps.append(block)
            block.append(parsed)
    return transcripts


def read_all() -> list[Transcript]:
    return [
        transcript
        for path in sorted(FOLDER.glob("*.txt"))
        for transcript in read(path.name, path.read_text())
    ]


def fits(expected: str, reply: Any) -> bool:
    """Return True if a reply matches the transcript's expectation."""
    return _fits(ast.parse(expected, mode="eval").body, reply)


def _fits(expected: ast.expr, reply: Any) -> bool:
    match expected:
        case ast.Name(id=name):
            return reply == (None if name == "nil" else Status(name))
        case ast.Call(func=ast.Name(id="error"), args=[text]):
            return isinstance(reply, Error) and reply.text.startswith(ast.literal_eval(text))
        case ast.Call(func=ast.Name(id="between"), args=[low, high]):
            return isinstance(reply, int) and ast.literal_eval(low) <= reply <= ast.literal_eval(high)
        case ast.List(elts=items):
            return (
                isinstance(reply, list)
                and len(reply) == len(items)
                and all(map(_fits, items, reply, strict=False))
            )
        case ast.Set():
            return isinstance(reply, list) and Counter(reply) == Counter(ast.literal_eval(expected))
        case ast.Dict():
            pairs = ast.literal_eval(expected)
            is_whole = isinstance(reply, list) and len(reply) == 2 * len(pairs)
            return is_whole and dict(zip(reply[::2], reply[1::2], strict=True)) == pairs
    return bool(reply == ast.literal_eval(expected))


class Play:
    """One play of a transcript, with the node of this number as ``here``."""

    def __init__(self, nodes: Nodes, here: int, way: str) -> None:
        self._nodes = nodes
        self._names = dict(zip(ROLES, nodes.names[here:] + nodes.names[:here], strict=True))
        self._way = way
        self._prefix = f"{{t}}{here}{way}:"
        self._callers: dict[str, Caller] = {}
        self._missing = ""

    async def first_difference(self, transcript: Transcript) -> str:
        """Play up to the first wrong reply and describe it. Returns an empty string if all replies match."""
        difference = ""
        for step in transcript.steps:
            if isinstance(step, Fault):
                await self._inject(step)
            elif difference := await self._say(step):
                break
        for caller in self._callers.values():
            caller.close()
        await self._nodes.rest()
        return difference and f"{transcript.file}:{difference} ({self._way}, here is {self._names['here']})"

    async def _inject(self, fault: Fault) -> None:
        nodes = self._nodes
        match fault.verb:
            case "pass":
                await nodes.pass_s(float(fault.operand))
            case "cut":
                await nodes.cut_off(self._names[fault.operand])
            case "miss":
                self._missing = self._names[fault.operand]
                await nodes.cut_off(self._missing)
            case "heal":
                await (nodes.heal_behind(self._missing) if self._missing else nodes.rest())
                self._missing = ""
            case "kill":
                await nodes.kill(self._names[fault.operand])
                for client in [
                    caller for caller in self._callers if caller.partition(".")[0] == fault.operand
                ]:
                    self._callers.pop(client).close()
            case "start":
                await nodes.restart(self._names[fault.operand])
            case _:
                raise AssertionError(f"there is no fault {fault.verb}")

    async def _say(self, block: list[Line]) -> str:
        client = block[0].client
        if client not in self._callers:
            self._callers[client] = self._nodes.caller(self._names[client.partition(".")[0]])
        for line, reply in zip(block, await self._replies(self._callers[client], block), strict=True):
            if not fits(self._with_keys(line.reply), reply):
                actual = repr(reply).replace(self._prefix, "$")
                return f"{line.number}: @{client} {line.words} -> {actual}, not {line.reply}"
        return ""

    async def _replies(self, caller: Caller, block: list[Line]) -> list[Any]:
        commands = [shlex.split(self._with_keys(line.words)) for line in block if line.words]
        if block[0].is_single:
            await caller.send(*commands)
            await self._nodes.pass_s(WAKEUP_S)
            return await caller.take() if caller.arrived() else [Status("waits")]
        way = self._way
        if way != "alone" and any(words[0].upper() in _NEVER_WRAPPED for words in commands):
            way = "pipeline"
        keys = dict.fromkeys(self._prefix + name for line in block for name in _KEY.findall(line.words))
        return await caller.run(way, commands, list(keys))

    def _with_keys(self, text: str) -> str:
        return _KEY.sub(lambda match: self._prefix + match[1], text)
