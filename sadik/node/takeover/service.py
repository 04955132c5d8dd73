"""Passes over silent nodes, lets this node step aside and return, and gives the data path its routes.

``agreement.py`` has the rules that keep the order of updates. All that is decided here only saves time, so a
wrong suspicion is harmless.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from sadik.comms.links import Links
from sadik.comms.messages import MESSAGE_CHARACTERS_MAX, decoded, encode
from sadik.comms.peers import Peers
from sadik.config import ClusterConfig
from sadik.env.listeners import Listeners
from sadik.errors import InvalidRequest, StorageError
from sadik.ids import NodeId, is_node_majority, node_of
from sadik.kernels import digest
from sadik.members.membership import Membership
from sadik.members.persistence import reading
from sadik.members.view import View
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.coordinator.batches import Batches
from sadik.node.coordinator.routing import Choice, Mode, Routes, mode_of
from sadik.node.coordinator.waking import TICK_NS, Waking
from sadik.node.data.fence import FencedBackdating
from sadik.node.repair.hints import HintStore
from sadik.node.takeover.absence import OVERLOADED, SUSPECTED, Absence
from sadik.node.takeover.agreement import Agreement, Change, merged, passing_over
from sadik.node.takeover.conflicts import EarlierUpdates
from sadik.node.takeover.messages import Terms, ToldView
from sadik.node.takeover.reachability import distances, distances_to_report, topology_of

log = logging.getLogger("sadik.members")

EPOCHS: Final = "epochs"
"""The name of the stored value with the epochs."""

_MS: Final = 1_000_000
_POLL_S: Final = 0.004
"""The time between two looks while commands wait, or earlier updates are under way."""
_LINK_ROUND_TRIPS: Final = 6
"""The round trips in which a new link comes up and gossips."""


class _Held(NamedTuple):
    """Commands that wait for new routes, for the word of a silent node, or for their deadline."""

    resume: Callable[[], None]
    deadline_ns: int
    node: NodeId | None


class Takeover:
    """Keeps this node's view, tells it to the other nodes, and merges theirs.

    Args:
        stored: The last values given to ``store``, by name.

    Attributes:
        is_silent: ``Links.is_silent``.
        is_complete: Tells whether this node has no known loss of data.
        on_health: Gets the nodes that should not coordinate, and those that were suspected just now.
    """

    def __init__(
        self,
        config: ClusterConfig,
        *,
        backdating: FencedBackdating,
        batches: Batches,
        buckets: BucketRegistry,
        hints: HintStore,
        members: Membership,
        peers: Peers,
        links: Links,
        waking: Waking,
        is_complete: Callable[[], bool],
        stored: Mapping[str, bytes],
        store: Callable[[str, bytes], None],
    ) -> None:
        self.is_silent = links.is_silent
        self.is_complete = is_complete
        self._batches, self._buckets, self._hints = batches, buckets, hints
        self._members, self._peers, self._links, self._store = members, peers, links, store
        self._me, self._health, self._now_ns = batches.node, batches.health, batches.now_ns
        self._patience_ns, self._timeout_ns = config.takeover_ms * _MS, config.peer_timeout_ms * _MS
        self._backdating = backdating
        self._loop, self._waking = asyncio.get_running_loop(), waking
        self._view = view = batches.view
        self._modes: dict[bytes, Mode] = {}
        self._stamps: dict[bytes, int] = {}
        self._modes_digest = 0
        for name in buckets.by_name:
            self._note_mode(name)
        with reading("epochs"):
            epochs = decoded(stored[EPOCHS], Terms).epochs if EPOCHS in stored else {}
        self._heard = passing_over(epochs, [self._me] * (view.me >= 0 and not view.alone))
        self._agreement = Agreement(self._me, self._terms(self._heard), Choice(view, modes=self._modes))
        self._absence = Absence(self._patience_ns, self._now_ns())
        self._earlier = EarlierUpdates(batches, peers, self._update)
        self._told: ToldView | None = None
        self._overdue: list[NodeId] = []
        self._suspected: frozenset[NodeId] = frozenset()
        # By node, since when this node waits for it in vain.
        self._awaited: dict[NodeId, int] = {}
        self._held: list[_Held] = []
        self._poller: asyncio.TimerHandle | None = None
        self._ticked_ns = self._changed_ns = self._first_link_ns = self._now_ns()
        self._woke_ns = self._ticked_ns - self._timeout_ns
        self._is_leaving = self._is_settled = self._is_updating = self._is_stale = self._is_stopped = False
        self._is_refilling = False
        links.take_view = self._on_told
        self._health.on_change.subscribe(self._update)
        self.on_health: Listeners[[Collection[NodeId], Collection[NodeId]]] = Listeners()
        self.on_demoted: Listeners[[]] = Listeners()
        peers.watch(lambda peer: None, self._on_link_down)
        self._update()

    def stop(self) -> None:
        self._is_stopped = True
        if self._poller is not None:
            self._poller.cancel()

    # For commands and operators.

    @property
    def is_passed_over(self) -> bool:
        return self._agreement.terms.is_passed_over(self._me)

    def has_changed_since(self, begun_ns: int) -> bool:
        """Return True if coordinators may have changed since a request arrived."""
        return begun_ns <= self._changed_ns

    @property
    def has_earlier_version(self) -> bool:
        """Whether a node is up that tells no view."""
        view, told = self._view, self._agreement.told
        return any(
            up and one != self._me and one not in told for one, up in zip(view.nodes, view.up, strict=True)
        )

    def reasons(self) -> dict[NodeId, str]:
        """The nodes of the layout that are passed over, each with the reason."""
        view, agreement, reasons = self._view, self._agreement, {}
        for node, is_up in zip(view.nodes, view.up, strict=True):
            if agreement.terms.is_passed_over(node):
                told = self._told if node == self._me else agreement.told.get(node)
                answer = told.reason if told is not None and node not in self._overdue else ""
                reasons[node] = (answer or "it is not responding") if is_up else "it is down"
        return reasons

    def hold(self, resume: Callable[[], None], deadline_ns: int, node: NodeId | None = None) -> None:
        """Call ``resume`` after a change of the routes, an answer of a silent ``node``, or the deadline."""
        self._held.append(_Held(resume, deadline_ns, node))
        self._poll_soon()

    async def next_routes(self, routes: Routes, deadline_ns: int) -> None:
        """Return once there are other routes than these, or the time is over."""
        if routes is self._batches.routes:
            changed = asyncio.Event()
            self.hold(changed.set, deadline_ns)
            await changed.wait()

    # Events.

    def on_view(self, view: View) -> None:
        """The layout, or who is up, has changed."""
        if not self._others(are_up=True):
            self._first_link_ns = self._now_ns()
        self._view = view
        self._update()

    def on_bucket(self, name: bytes) -> None:
        if self._note_mode(name):
            self._update()

    def on_refill(self, *, is_under_way: bool) -> None:
        """This node has lost its data, or has all of it again."""
        self._is_refilling = is_under_way
        self._update()

    def on_tick(self, now_ns: int) -> None:
        self._note_stall(now_ns)
        self._ticked_ns = now_ns
        overdue = self._links.find_overdue(now_ns)
        is_anyone_out = overdue or self._overdue or self._agreement.choice.passed_over or self.is_passed_over
        if is_anyone_out or not self._is_settled or self._batches.overload():
            self._overdue = overdue
            self._update()
        if self._overdue:
            self._batches.quorums.unanswered.lose_needless(self._overdue, now_ns - self._timeout_ns // 5)

    def _note_stall(self, now_ns: int) -> None:
        """Note that the next tick is late, because this process has stood still."""
        if now_ns - self._ticked_ns > TICK_NS + self._patience_ns:
            self._woke_ns = now_ns
            self._absence.note_unwell(now_ns)

    def _poll_soon(self) -> None:
        if self._poller is None and not self._is_stopped:
            self._poller = self._loop.call_later(_POLL_S, self._poll)

    def _poll(self) -> None:
        self._poller, now_ns = None, self._now_ns()
        overdue = self._links.find_overdue(now_ns)
        if overdue != self._overdue or not self._is_settled:
            self._overdue = overdue
            self._update()
        held, self._held = self._held, []
        for one in held:
            if now_ns >= one.deadline_ns or (one.node is not None and not self.is_silent(one.node)):
                one.resume()
            else:
                self._held.append(one)
        if self._held:
            self._poll_soon()

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        if self._agreement.told.pop(node, None) is not None:
            self._update()

    def _on_told(self, node: NodeId, payload: bytes) -> None:
        """Merge the view of another node. Raises ``ProtocolError``."""
        if node not in self._members.linked():
            return
        told, before = decoded(payload, ToldView), self._agreement.told.get(node)
        self._agreement.told[node] = told
        self._backdating.merge_fence(told.fence, told.changes)
        self._overdue = [one for one in self._overdue if one != node]
        self._heard = merged(self._heard, told.terms.epochs)
        if self._heard.get(self._me, 0) > self._agreement.terms.epochs.get(self._me, 0):
            # An even epoch that this node has not made comes from an earlier run.
            self._heard = passing_over(self._heard, [self._me])
            self._waking.probe()
        is_news = before is not None and not told.terms.has_facts_of(before.terms)
        if is_news and not told.terms.has_facts_of(self._agreement.terms):
            self._members.catch_up(node)
        self._update(is_told=True)

    def _note_mode(self, name: bytes) -> bool:
        """Note how a bucket chooses its coordinators; True if that has changed."""
        bucket = self._buckets.get(name)
        mode = mode_of(bucket)
        if mode == self._modes.get(name) and (mode is None or bucket.stamp == self._stamps[name]):
            return False
        self._modes_digest ^= self._digest_of(name)
        # Earlier choices keep the old table.
        self._modes = {one: known for one, known in self._modes.items() if one != name}
        if mode is not None:
            self._modes[name], self._stamps[name] = mode, bucket.stamp
        self._modes_digest ^= self._digest_of(name)
        return True

    def _digest_of(self, name: bytes) -> int:
        if name not in self._modes:
            return 0
        # Version 0.4.0 must get the same digest, and knows only these two modes. The stamp tells the rest.
        mode = "one" if self._modes[name] == "one" else "anywhere"
        facts = msgspec.msgpack.encode((name, mode, self._stamps[name]))
        return int.from_bytes(digest.digest(facts)[:7], "big")

    # The next view.

    def _update(self, *, is_told: bool = False) -> None:
        """Make the next view from all that is known. Its effects may call this again."""
        self._is_stale = True
        if self._is_updating:
            return
        self._is_updating = True
        try:
            while self._is_stale:
                self._is_stale = False
                self._step(is_told)
        finally:
            self._is_updating = False

    def _step(self, is_told: bool) -> None:
        agreement, now_ns, routes = self._agreement, self._now_ns(), self._batches.routes
        before, is_mixed = agreement.terms, self.has_earlier_version
        self._earlier.look()
        if not is_mixed:
            self._heard = passing_over(self._heard, self._suspects(now_ns))
        self._step_aside_or_return(now_ns)
        terms = self._terms(self._heard)
        change = agreement.adopt(terms, self._choice(terms, is_mixed))
        if terms != before:
            self._note_terms(before, now_ns)
        if change is not Change.NONE:
            self._earlier.add()
            self._earlier.look()
        if agreement.earlier and (is_mixed or not self._must_wait(now_ns)):
            agreement.confirm()
        self._batches.touched.follow([*filter(agreement.agrees, agreement.told)], agreement.told)
        self._tell()
        self._publish(is_mixed)
        if not is_mixed and (change is Change.DOUBT or self._batches.routes.disagreeing - routes.disagreeing):
            self._doubt(is_told)
        self._is_settled = self._earlier.is_empty and not (
            self._awaited or agreement.earlier or agreement.choice.missing or self._is_leaving
        )
        if not self._earlier.is_empty:
            self._poll_soon()

    def _terms(self, epochs: dict[NodeId, int]) -> Terms:
        return Terms(epochs, self._view.layout.mark, self._modes_digest)

    def _note_terms(self, before: Terms, now_ns: int) -> None:
        terms, self._changed_ns = self._agreement.terms, now_ns
        self._backdating.raise_fence(self._members.health.clocks_ms())
        if terms.epochs == before.epochs:
            return
        # A node whose disk takes no writes confirms no update.
        with suppress(InvalidRequest, StorageError):
            self._store(EPOCHS, encode(Terms(terms.epochs, 0, 0)))
        for node in terms.epochs:
            if terms.is_passed_over(node) != before.is_passed_over(node):
                text = "is demoted" if terms.is_passed_over(node) else "coordinates its keys again"
                log.info("node %s %s", node, text, extra={"subject": f"role of {node}"})
        if self.is_passed_over and not before.is_passed_over(self._me):
            self._absence.begin(self._own_reason or SUSPECTED, now_ns)

    def _doubt(self, is_told: bool) -> None:
        """Apply the third rule. Replies that have come before the news still count."""
        if is_told:
            self._peers.deliver()
            self._earlier.look()
        epoch = self._agreement.terms.epochs.get(self._me, 0)
        present = self._batches.routes

        def is_doubted(routes: Routes) -> bool:
            own = routes.epochs.get(self._me, 0)
            return routes is not present and (own % 2 == 1 or own != epoch)

        self._earlier.doubt(is_doubted)

    # Other nodes.

    def _others(self, *, are_up: bool) -> list[NodeId]:
        pairs = zip(self._view.nodes, self._view.up, strict=True)
        return [node for node, is_up in pairs if is_up == are_up and node != self._me]

    def _is_majority(self, others: Collection[NodeId]) -> bool:
        return is_node_majority([self._me, *others], self._view.nodes)

    def _linking_ns(self) -> int:
        """The time within which a link to a healthy node comes up."""
        return self._timeout_ns + _LINK_ROUND_TRIPS * self._links.slowest_ns()

    def _suspects(self, now_ns: int) -> list[NodeId]:
        """The nodes that this one passes over now. Without a majority it may be the one that is cut off."""
        agreement, up = self._agreement, self._others(are_up=True)
        if self._view.me < 0 or not self._is_majority([one for one in up if not self.is_silent(one)]):
            self._awaited = {}
            return []
        down = [one for one in self._others(are_up=False) if not agreement.terms.is_passed_over(one)]
        suspects = [one for one in self._overdue if one in up]
        # The links of a node that starts or wakes come and go one by one, while all other nodes are well.
        is_in, last = not self.is_passed_over, agreement.choice.view
        self._note_stall(now_ns)
        is_sure = is_in and now_ns - self._woke_ns > self._timeout_ns
        for node in down:
            was_up = node in last.nodes and last.up[last.nodes.index(node)]
            if (is_sure and was_up) or not any(node in agreement.told[one].reached for one in up):
                suspects.append(node)
        awaited = [*down, *(agreement.lagging() if agreement.earlier and is_in else ())]
        self._awaited = {node: self._awaited.get(node, now_ns) for node in awaited}
        if awaited:
            since_ns = now_ns - self._linking_ns()
            suspects += [node for node, at_ns in self._awaited.items() if at_ns < since_ns]
        return suspects

    def _must_wait(self, now_ns: int) -> bool:
        """Whether gained keys wait. A passed-over node gets a moment, too, as it may coordinate some keys."""
        if self._agreement.lagging():
            return True
        if now_ns - self._changed_ns > self._patience_ns + 3 * self._links.slowest_ns():
            return False
        return not all(
            self._agreement.agrees(one) or self.is_silent(one) for one in self._others(are_up=True)
        )

    def _choice(self, terms: Terms, is_mixed: bool) -> Choice:
        view = self._view
        if is_mixed:
            return Choice(view, self._degraded(), modes=self._modes)
        up, down = self._others(are_up=True), self._others(are_up=False)
        # Links come up one by one. The first may lead to a fallback, and that is no side of a split yet.
        is_linking = bool(up) and self._now_ns() - self._first_link_ns < self._linking_ns()
        waits = is_linking or self._is_majority(up)
        missing = [one for one in down if waits and not terms.is_passed_over(one)]
        passed_over = filter(terms.is_passed_over, [*up, self._me])
        peers = self._peer_views()
        reached = {self._me: tuple(self._reached())} if view.me >= 0 else {}
        reached |= {peer: told.reached for peer, told in peers.items()}
        topology = topology_of(reached, distances(down, peers.values(), len(view.nodes)), terms)
        return Choice(view, frozenset(passed_over), frozenset(missing), self._modes, topology)

    def _peer_views(self) -> dict[NodeId, ToldView]:
        """The views of the nodes that are up. An overdue node counts, as it may still confirm updates."""
        told = self._agreement.told
        return {peer: told[peer] for peer in self._others(are_up=True) if peer in told}

    def _degraded(self) -> frozenset[NodeId]:
        """The linked nodes that take no writes or stop. An earlier version says so by gossip."""
        told = self._agreement.told
        gossiped = self._health.member_health.degraded - told.keys()
        own = [self._me] * self._is_degraded
        return gossiped.union(own, [node for node, one in told.items() if one.is_degraded])

    # This node.

    @property
    def _own_reason(self) -> str:
        """The reason why this node should step aside, or ``""``."""
        return self._health.reason or (OVERLOADED if self._batches.overload() else "")

    @property
    def _is_degraded(self) -> bool:
        """A stopping node ends its updates first, because an earlier version takes them over at once."""
        return self._health.trouble is not None or (
            self._health.is_stopping and self._heard.get(self._me, 0) % 2 == 1
        )

    def _step_aside_or_return(self, now_ns: int) -> None:
        is_unwell, epoch = bool(self._own_reason), self._heard.get(self._me, 0)
        if epoch % 2 == 0:
            wants_out = is_unwell and not self._view.alone
            if wants_out and not self._is_leaving:
                self._earlier.add()
                self._earlier.look()
            self._is_leaving = wants_out and not self._earlier.is_empty
            if wants_out and not self._is_leaving:
                self._heard = passing_over(self._heard, [self._me])
            return
        self._is_leaving = False
        if not self._view.alone and (is_unwell or not self._is_in_touch()):
            self._absence.note_unwell(now_ns)
        elif self.is_passed_over and (
            self._is_needed() or self._absence.is_over(now_ns, is_behind=self._is_behind())
        ):
            self._heard = merged(self._heard, {self._me: epoch + 1})
            self._absence.end(now_ns)

    def _reached(self) -> list[NodeId]:
        return [node for node in self._others(are_up=True) if node not in self._overdue]

    def _is_in_touch(self) -> bool:
        """Whether this node reaches all nodes that its peers reach, and knows what those that are in know."""
        terms, reached = self._terms(self._heard), self._reached()
        known = {*reached, self._me}
        return bool(reached) and all(
            self._me in told.reached
            and known.issuperset(told.reached)
            and (told.terms.has_facts_of(terms) or terms.is_passed_over(node))
            for node, told in self._agreement.told.items()
            if node in reached
        )

    def _is_needed(self) -> bool:
        """Whether some key may have no primary that is in."""
        others = [node for node in self._view.nodes if node_of(node) != node_of(self._me)]
        demoted = {*map(node_of, filter(self._agreement.terms.is_passed_over, others))}
        return len(demoted) >= min(2, len({*map(node_of, others)}))

    def _is_behind(self) -> bool:
        return not self.is_complete() or any(self._me in one.hinted for one in self._agreement.told.values())

    # The effects.

    def _tell(self) -> None:
        terms = self._agreement.terms
        reason = (self._own_reason or self._absence.reason) if self.is_passed_over else ""
        if self._told is not None and self._told.reason and self._own_reason and self._told.is_degraded:
            # The text of a trouble may have a figure that changes at each look.
            reason = self._told.reason
        told = ToldView(
            terms,
            self._earlier.is_empty,
            tuple(self._reached()),
            tuple(sorted(filter(terms.is_passed_over, self._hints.waiting))),
            self._is_degraded,
            reason[:MESSAGE_CHARACTERS_MAX],
            self._is_refilling,
            fence=self._backdating.fence,
            changes=self._backdating.changes,
            distances=distances_to_report(
                self._others(are_up=False), self._peer_views(), len(self._view.nodes)
            ),
        )
        if told != self._told:
            self._told = told
            self._links.tell_view(encode(told))

    def _publish(self, is_mixed: bool) -> None:
        """Give the data path new routes if they differ, and let the held commands try them."""
        agreement, health = self._agreement, self._health
        choice, degraded = agreement.choice, self._degraded()
        routes = Routes(
            choice,
            agreement.earlier,
            (choice.passed_over - {self._me}) | degraded,
            self._is_leaving,
            not is_mixed,
            frozenset() if is_mixed else agreement.disagreeing(),
            agreement.terms.epochs,
            agreement.terms.layout if is_mixed else agreement.tag,
            *self._refill_counts(),
        )
        health.troubled = degraded
        if choice.passed_over != health.degraded:
            health.degraded = choice.passed_over
        if routes != self._batches.routes:
            self._batches.on_routes(routes)
            if self.is_passed_over:
                self.on_demoted()
            self.retry_held()
        self._report_health(is_mixed)

    def _refill_counts(self) -> tuple[int, int]:
        """``Routes.refilling`` and ``Routes.unreached``. A node holds one replica of a key at most."""
        told, reached = self._agreement.told, self._reached()
        refilling = [node for node in reached if node in told and told[node].is_refilling]
        refilling += [self._me] * self._is_refilling
        unreached = {*self._view.nodes} - {*reached, self._me} if refilling else ()
        return len({*map(node_of, refilling)}), len({*map(node_of, unreached)})

    def retry_held(self) -> None:
        """Resume all held commands, because their routes may have changed."""
        held, self._held = self._held, []
        for one in held:
            self._loop.call_soon(one.resume)
        if self._batches.quorums.misrouted:
            self._loop.call_soon(self._batches.on_tick, self._now_ns())

    def _report_health(self, is_mixed: bool) -> None:
        agreement = self._agreement
        views = [one for node, one in agreement.told.items() if node not in self._overdue]
        suspected = frozenset(
            node
            for node in (() if is_mixed else agreement.choice.passed_over)
            if node in self._overdue
            or any(node not in one.reached and one is not agreement.told.get(node) for one in views)
        )
        newly, self._suspected = suspected - self._suspected, suspected
        self.on_health(self._health.degraded | self._health.troubled, newly)
