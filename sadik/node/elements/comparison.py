"""Asks whether other replicas have the same elements in a collection.

All questions of a turn go to each node in one small message. Usually the replicas agree, and a question costs
one fingerprint. If they differ, ``reading.py`` finds the elements that differ.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from typing import Final

from sadik.comms.messages import REPLY, Kind, Packed, Unsigned, decoded, encode
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame, Identity
from sadik.errors import ProtocolError, StorageError
from sadik.ids import NodeId
from sadik.kernels import digest
from sadik.members.view import NOBODY, Targets, View
from sadik.node.elements.index import Kept
from sadik.node.items import CollectionKind, Digest, Item, Named
from sadik.node.vnode import Vnodes

log = logging.getLogger("sadik.coordinator")

_PATIENCE_S: Final = 0.5
"""After so long without an answer the comparison by parts begins. Its error names the silent nodes."""
_ITEM_BYTES_MAX: Final = 256 * 1024
"""The most bytes of new elements in one answer. Beyond that the nodes compare the collection by parts."""

_UNLIKE, _SAME, _NEWS = range(3)
"""The answers. UNLIKE asks for a comparison by parts. SAME says that the receiver shows the same elements.
NEWS brings all elements that the asker does not know yet.
"""


class Question(Packed, array_like=True, frozen=True):
    """The asker's fingerprint of a collection, and how far it knows the receiver's writes (``Kept``)."""

    digest: Digest
    kind: CollectionKind
    record: Unsigned
    fingerprint: Unsigned
    life: Unsigned
    mark: Unsigned


class Answer(Packed, array_like=True, frozen=True):
    """``items`` has the digest, name and version set of each element written since the question's mark."""

    state: int
    life: Unsigned = 0
    mark: Unsigned = 0
    items: tuple[Item, ...] = ()


class Questions(Packed, array_like=True, frozen=True):
    """The questions of one turn, in a NEWS message."""

    questions: tuple[Question, ...]


class Answers(Packed, array_like=True, frozen=True):
    """The reply, in the order of the questions."""

    answers: tuple[Answer, ...]


class _Asked:
    """Counts the replicas that know no more of a collection than this node, until there are ``need``."""

    __slots__ = ("digest", "fingerprint", "futures", "kept", "need", "nodes", "open")

    def __init__(self, digest: bytes, kept: Kept, nodes: Sequence[NodeId], need: int) -> None:
        self.digest = digest
        self.kept = kept
        self.nodes = nodes
        self.need = need
        self.open = len(nodes)
        self.fingerprint = 0
        self.futures: list[asyncio.Future[bool]] = []

    def count(self, is_known: bool) -> None:
        """Take in one node's answer."""
        self.open -= 1
        self.need -= is_known
        if self.need <= 0 or self.open < self.need:
            futures, self.futures = self.futures, []
            for one in futures:
                if not one.done():
                    one.set_result(self.need <= 0)


class MemberComparison:
    """Asks other nodes, and answers their questions."""

    def __init__(self, vnodes: Vnodes, peers: Peers) -> None:
        self._vnodes = vnodes
        self._peers = peers
        self._next: dict[tuple[bytes, int], _Asked] = {}
        self._asked: dict[int, tuple[NodeId, list[_Asked]]] = {}
        self._view: View | None = None
        self._nodes: dict[tuple[Targets, int], list[NodeId]] = {}
        peers.on_batch(Kind.NEWS, self._on_questions)
        peers.on_batch(Kind.NEWS | REPLY, self._on_answers)
        peers.watch(_ignore, self._on_link_down)

    def others(self, view: View, key: Named) -> list[NodeId]:
        """The other live primaries of a key; none if this node is no primary."""
        if view is not self._view:
            self._view, self._nodes = view, {}
        targets = view.targets(key.bucket.properties.n, key.bucket.name)
        place = (targets, view.partition_of(key.digest))
        found = self._nodes.get(place)
        if found is None:
            numbers = targets.primaries[place[1]].tolist()
            found = [view.nodes[one] for one in numbers if one not in (view.me, NOBODY) and view.up[one]]
            self._nodes[place] = found = found if view.me in numbers else []
        return found

    async def is_known(self, key: Named, kept: Kept, nodes: Sequence[NodeId], need: int) -> bool:
        """Whether this node knows all that ``need`` of the nodes knew of a collection when they were asked.

        The new elements of their answers are merged into the collection.
        """
        if need <= 0:
            return True
        if len(nodes) < need:
            return False
        loop = asyncio.get_running_loop()
        if not self._next:
            loop.call_soon(self._send)
        place = (key.digest, need)
        asked = self._next.get(place)
        if asked is None or asked.kept is not kept:
            asked = self._next[place] = _Asked(key.digest, kept, nodes, need)
        future: asyncio.Future[bool] = loop.create_future()
        asked.futures.append(future)
        return await future

    def _send(self) -> None:
        waiting, self._next = self._next, {}
        by_node: dict[NodeId, list[_Asked]] = {}
        for one in waiting.values():
            one.fingerprint = one.kept.members.fingerprint
            for node in one.nodes:
                by_node.setdefault(node, []).append(one)
        requests = []
        for node, asked in by_node.items():
            request = self._peers.next_request()
            payload = encode(Questions(tuple([_question(one, node) for one in asked])))
            if self._peers.send(node, Kind.NEWS, request, (payload,)):
                self._asked[request] = (node, asked)
                requests.append(request)
            else:
                _give_up(asked)
        asyncio.get_running_loop().call_later(_PATIENCE_S, self._lose, requests)

    def _lose(self, requests: Sequence[int]) -> None:
        for request in requests:
            if request in self._asked:
                _give_up(self._asked.pop(request)[1])

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        self._lose([request for request, (other, _) in self._asked.items() if other == node])

    def _on_answers(self, replies: Sequence[tuple[NodeId, Frame]]) -> None:
        for node, (_, request, payload) in replies:
            sender, asked = self._asked.get(request, (None, []))
            if sender != node:
                continue
            del self._asked[request]
            try:
                answers = decoded(payload, Answers).answers
                if len(answers) != len(asked):
                    raise ProtocolError(f"{len(answers)} answers to {len(asked)} questions")
                known = [self._take(node, *pair) for pair in zip(asked, answers, strict=True)]
            except (ProtocolError, StorageError) as error:
                log.warning("what node %s says of collections is not taken: %s", node, error)
                _give_up(asked)
                continue
            for one, is_known in zip(asked, known, strict=True):
                one.count(is_known)

    def _take(self, node: NodeId, asked: _Asked, answer: Answer) -> bool:
        """Merge the elements of an answer; returns whether this node now knows all that the other does."""
        if answer.state not in (_SAME, _NEWS):
            return False
        unshared = 0
        if answer.items:
            for key, name, _ in answer.items:
                if key[:8] != asked.digest[:8] or not is_element(asked.kept.members.key, key, name):
                    raise ProtocolError("an element of another collection")
            self._vnodes.merge_items(answer.items)
        elif answer.state == _NEWS:
            unshared = asked.fingerprint
        before = asked.kept.known.get(node)
        asked.kept.known[node] = (answer.life, answer.mark, unshared)
        # The same difference twice is no write on its way. The comparison by parts mends it.
        return not unshared or before is None or before[2] != unshared

    def _on_questions(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        for node, (_, request, payload) in messages:
            try:
                questions = decoded(payload, Questions).questions
            except ProtocolError as error:
                log.warning("node %s sent malformed questions on collections: %s", node, error)
                continue
            answers = Answers(tuple([self._answer(one) for one in questions]))
            self._peers.send(node, Kind.NEWS | REPLY, request, (encode(answers),))

    def _answer(self, question: Question) -> Answer:
        kept = self._vnodes.member_index.get(question.digest)
        if kept is None:
            return Answer(_UNLIKE)
        found = kept.members
        if (found.kind, found.record_print) != (question.kind, question.record) or not question.record:
            return Answer(_UNLIKE)
        if found.fingerprint == question.fingerprint:
            return Answer(_SAME, kept.life, found.mark())
        changed = found.since(question.mark) if question.life == kept.life else None
        if changed is None:
            return Answer(_UNLIKE)
        keys = b"".join([question.digest[:8] + low for low in changed])
        entries = self._vnodes.engine.entries(keys, _ITEM_BYTES_MAX)
        items = tuple([(one.digest, one.name, one.value) for one in entries if one.value is not None])
        if len(items) < len(changed):
            return Answer(_UNLIKE)
        return Answer(_NEWS, kept.life, found.mark(), items)


def is_element(key: bytes, place: bytes, name: bytes) -> bool:
    """Whether ``name`` is an element of the key with the name ``key``, and has the digest ``place``."""
    # The first half of the digest is that of the key, and may depend on the key's tag.
    return name.startswith(key) and digest.name_digest(name)[8:] == place[8:]


def _question(asked: _Asked, node: NodeId) -> Question:
    found = asked.kept.members
    life, mark, _ = asked.kept.known.get(node, (0, 0, 0))
    return Question(asked.digest, found.kind, found.record_print, asked.fingerprint, life, mark)


def _give_up(asked: Sequence[_Asked]) -> None:
    for one in asked:
        one.count(False)


def _ignore(peer: Identity) -> None:
    """Do nothing when a link comes up."""
