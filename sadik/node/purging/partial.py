"""A member's extra steps in a *partial proof*, which purges tombstones while some members are absent.

``participant.py`` calls this for two steps of the protocol in ``leader.py``:

* CENSUS notes all records that this node holds (``node/data/census.py``). An absent member may hold them too,
  so their tombstones stay. It cannot hold a record that was first written after it left. The scan runs after
  it left, so it also notes some of those, which only keeps their tombstones for longer.
* DISCARD removes the hints for absent members whose values would outlive their purged tombstones. The node
  that has the hints asks the keys' live primaries which of them are obsolete (CHECK).

A hint is *obsolete* if merging it into a primary's record would leave nothing but tombstones that the proof
lets that primary purge. One primary's answer suffices, although a single copy may normally be stale. The
earlier steps have brought every write below the proof's timestamp to all connected replicas, so they all have
these tombstones.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Sequence
from itertools import compress, starmap
from typing import Final

from sadik.errors import CorruptRecord, LimitReached, ProtocolError, Unavailable
from sadik.ids import NodeId
from sadik.kernels import versions
from sadik.members.proof_record import NO_PROOF, Proof
from sadik.node.background import wait_all
from sadik.node.data.census import Census
from sadik.node.data.items import Item
from sadik.node.data.store import Store
from sadik.node.ranges import LAST_DIGEST
from sadik.node.repair.hints.handoff import Primaries
from sadik.node.repair.hints.records import Hint
from sadik.node.repair.hints.store import HintPage, HintStore
from sadik.node.throttle import Throttle
from sadik.storage.log_engine import LogEngine

_PAGE_KEYS: Final = 512
_PAGE_HINTS: Final = 256
_PAGE_BYTES: Final = 1024 * 1024
_PAGES_IN_FLIGHT: Final = 8
"""One page of hints at a time would not keep up with a busy queue over a slow link."""
_SLICE_NS: Final = 2_000_000_000
"""A step starts new pages for this long in each call from the leader. It is not a timeout."""

AskPrimary = Callable[[NodeId, Sequence[Item]], Awaitable[bytes]]
"""Sends a primary CHECK, and returns the result of its ``find_obsolete``."""


class PartialProofs:
    """The state of this member's partial proofs, for one set of absent members.

    The census is valid only while no link or view changes, because a member that connects even briefly may
    get newer records. Nothing here resets it. Instead each such event *suspends* purging, and
    ``ProofParticipant.suspend`` replaces this whole object.

    Args:
        without_purgeable: ``Collector.without_purgeable``, which prunes a version set as the garbage
            collector would now.
    """

    def __init__(
        self,
        store: Store,
        hints: HintStore,
        primaries_of: Primaries,
        without_purgeable: Callable[[bytes, bytes], bytes],
        throttle: Throttle,
    ) -> None:
        self.census = Census()
        self._store, self._hints, self._throttle = store, hints, throttle
        self._primaries_of, self._without_purgeable = primaries_of, without_purgeable
        self._now_ns = store.clock.monotonic_ns
        self._has_census = False
        # The proof for which hints are being checked, and for each absent node whose hints are not all
        # checked yet, the position of the scan.
        self._proof = NO_PROOF
        self._unchecked: dict[NodeId, bytes] = {}

    async def take_census(self) -> bool:
        """Scan more records. Returns True once the census is complete."""
        until_ns = self._now_ns() + _SLICE_NS
        while not self._has_census and (began_ns := self._now_ns()) < until_ns:
            if page := self._next_keys():
                self.census.add_page(page)
            self._has_census = not page
            await self._throttle.rest(self._now_ns() - began_ns)
        return self._has_census

    def _next_keys(self) -> list[tuple[bytes, int]]:
        """Return the digests of the census's next page, each with its space."""
        engine, after = self._store.engine, self.census.last
        if isinstance(engine, LogEngine):
            return engine.keys_after(after, _PAGE_KEYS)
        page = engine.scan(after, LAST_DIGEST, _PAGE_KEYS, _PAGE_BYTES)
        # Space 0 means unknown. The census then treats the record as both a key and an element.
        return [(entry.digest, 0 if entry.value is None else entry.space) for entry in page]

    async def discard_hints(self, proof: Proof, absent: Collection[NodeId], ask: AskPrimary) -> bool:
        """Discard more obsolete hints for the absent nodes. Returns True once all hints are checked."""
        if proof != self._proof:
            self._proof, self._unchecked = proof, dict.fromkeys(sorted(absent), b"")
        until_ns = self._now_ns() + _SLICE_NS
        while self._unchecked and self._now_ns() < until_ns:
            owner, after = min(self._unchecked.items())
            # The empty first page only carries the cursor. `take` checks the hints out, so one that gets a
            # new write during the check is not removed. `only_sets` skips the key-only hints, which have no
            # value to bring back. So no set that `find_obsolete` is asked about is empty.
            pages = [HintPage([], after)]
            try:
                while len(pages) <= _PAGES_IN_FLIGHT and (cursor := pages[-1].after) is not None:
                    began_ns = self._now_ns()
                    pages.append(self._hints.take(owner, cursor, _PAGE_HINTS, _PAGE_BYTES, only_sets=True))
                    await self._throttle.rest(self._now_ns() - began_ns)
                await wait_all(self._discard_obsolete(page.hints, absent, ask) for page in pages)
            finally:
                self._hints.release([hint for page in pages for hint in page.hints])
            if pages[-1].after is None:
                self._unchecked.pop(owner, None)
            else:
                self._unchecked[owner] = pages[-1].after
        return not self._unchecked

    async def _discard_obsolete(self, page: list[Hint], absent: Collection[NodeId], ask: AskPrimary) -> None:
        """Ask the live primaries about a page of hints, and remove those that any of them finds obsolete."""

        async def at_primary(node: NodeId, hints: list[Hint]) -> list[Hint]:
            # Ask twice. The first request has only the keys, and filters out the live records. Only the
            # version sets of the remaining hints are then sent.
            for with_sets in (False, True):
                items = [(hint.digest, hint.name, hint.set if with_sets else b"") for hint in hints]
                answers = await ask(node, items) if items else b""
                if len(answers) != len(items):
                    raise ProtocolError(f"node {node} sent {len(answers)} answers for {len(items)} hints")
                hints = list(compress(hints, answers))
            return hints

        by_primary: defaultdict[NodeId, list[Hint]] = defaultdict(list)
        for hint in page:
            for node in self._primaries_of(hint.digest, hint.name):
                if node not in absent:
                    by_primary[node].append(hint)
        for obsolete in await wait_all(starmap(at_primary, by_primary.items())):
            # This removes the hints as if their target had them.
            self._hints.delivered(obsolete)

    def find_obsolete(self, hints: Sequence[Item], proven_before: int) -> bytes:
        """Answer CHECK with a byte for each hint, and add the records of some that stay to the census.

        In the first of the two requests the hints' version sets are empty, and 1 asks for the set. In the
        second, 1 means that the hint is obsolete.

        A record is *pinned* into the census if its tombstone must outlive a hint that stays. That hint may
        hold a deleted value, which would reach the absent node, and return from there after the purge.

        Args:
            proven_before: The timestamp of the proof, below which tombstones will be purged.
        """
        if not self._has_census:
            raise Unavailable("a primary replica has not finished scanning its records")
        answers = []
        for digest, name, hinted in hints:
            (stored,) = self._store.sets([digest])
            if stored is None:
                # The local record is unreadable, and may be such a tombstone.
                self.census.pin(digest)
                answers.append(False)
            elif not hinted:
                # If the record outlives this proof by itself, it needs no pin. The next proof checks again.
                needs_set = self._leaves_nothing(digest, name, stored, b"", proven_before)
                answers.append(needs_set)
            else:
                is_obsolete = self._leaves_nothing(digest, name, stored, hinted, proven_before)
                if not is_obsolete:
                    # The hint has a write that the local record lacks, so both must stay.
                    self.census.pin(digest)
                answers.append(is_obsolete)
        return bytes(answers)

    def _leaves_nothing(
        self, digest: bytes, name: bytes, stored: bytes, hinted: bytes, proven_before: int
    ) -> bool:
        """Return True if nothing would remain of a record after merging ``hinted`` and purging."""
        try:
            merged = versions.merge(stored, hinted)
            if not merged or self.census.may_purge((digest, name, merged), proven_before):
                return True
            # Pruning turns expired values into tombstones, and drops hidden ones. It purges only by earlier
            # proofs and the horizon, so test its result against this proof too.
            remaining = self._without_purgeable(name, merged)
            return not remaining or self.census.may_purge((digest, name, remaining), proven_before)
        except (CorruptRecord, LimitReached):
            return False
