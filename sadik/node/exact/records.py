"""Records and collections of exact buckets, for the handlers of commands.

The owner of a partition gives a handler its own records at once, and commits them at once. The caller must
then wait for ``confirm`` before the caller sends the result to a client. Any other node gets a copy that the
owner's majority has confirmed already. Such a copy cannot be committed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import msgspec

from sadik.comms.messages import Kind, Packed, Unsigned, decoded, encode
from sadik.comms.peers import Peers
from sadik.env.awaiting import result_of
from sadik.errors import (
    CorruptRecord,
    InvalidRequest,
    LimitReached,
    Misrouted,
    SadikError,
    StorageError,
    Unavailable,
    WrongType,
)
from sadik.ids import NodeId
from sadik.kernels import members as kernel
from sadik.node import amounts
from sadik.node.buckets import ELEMENTS
from sadik.node.coordinator.calls import TICK_MS
from sadik.node.exact import restoring, upkeep
from sadik.node.exact.batches import no_owner
from sadik.node.exact.bucket import ExactBucket
from sadik.node.exact.service import Exact
from sadik.node.exact.term import Term, outcome_of
from sadik.node.exact.voting import SOUND
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.items import BucketName, Item, Named
from sadik.node.options import Options
from sadik.node.ranges import digest_range, range_of
from sadik.node.records import EXACT_ACTOR, Record
from sadik.node.vnode import Address, Vnodes, Wanted

Found = dict[Address, Record]
Load = Callable[[Named, int, int], Awaitable[kernel.Members]]
"""Gives this node's collection of a key and a kind, above a floor."""

_PAGE_KEYS: Final = 1024
_PAGE_BYTES: Final = 1 << 20
_AT_ONCE: Final = 32
"""Partitions whose owners one request asks at the same time."""


@dataclass(frozen=True, slots=True)
class AtHome(Options):
    """The options of a command that writes in one partition, and may read others.

    The command gets confirmed copies of all other partitions. So it stores nothing that may yet be lost.
    """

    partition: int = -1


class _Copied:
    """The ``Mint`` of records that cannot be committed."""

    actor: Final = EXACT_ACTOR
    horizon: Final = 0

    def stamp_above(self, stamp: int) -> int:
        return stamp + 1


_COPIED: Final = _Copied()


def is_owned(record: Record) -> bool:
    """Return True if this node has read the record as the owner of its exact partition."""
    return isinstance(record.mint, Term)


def mark_of(record: Record) -> int:
    """The mark of a key (``Term.mark``); 0 if this node does not own the record."""
    return record.mint.mark(record.digest) if isinstance(record.mint, Term) else 0


class _Request(Packed, array_like=True, frozen=True):
    """A request for the owner of a partition."""

    bucket: BucketName
    partition: Unsigned
    timeout_ms: Unsigned


class ReadSets(_Request, tag=1, frozen=True):
    """Asks for records, each named by its key and perhaps its element."""

    places: list[tuple[bytes, ...]]


class ReadCollection(_Request, tag=2, frozen=True):
    key: bytes
    kind: int


class Clear(_Request, tag=3, frozen=True):
    """Deletes all keys of the partition."""


class Restore(_Request, tag=4, frozen=True):
    """Writes the keys of a backup that the partition lacks."""

    pieces: list[restoring.Piece]


class Mark(_Request, tag=5, frozen=True):
    """Asks for the mark of a key (``Term.mark``)."""

    key: bytes


OwnerRequest = ReadSets | ReadCollection | Clear | Restore | Mark


class OwnerReply(Packed, array_like=True, frozen=True):
    """Confirmed records.

    Attributes:
        number: The owner's wall clock for ``ReadSets``, the floor of a collection, the mark of a key, or the
            keys that stay in a ``Restore``.
        exist: For each record of ``ReadSets``, whether it is a collection with an element.
    """

    number: int = 0
    items: Sequence[Item] = ()
    exist: Sequence[bool] = ()


class ExactRecords:
    """Reads and commits in exact buckets.

    Args:
        deadline_ns: Gives the end of a request with some options.
    """

    def __init__(
        self,
        exact: Exact,
        vnodes: Vnodes,
        peers: Peers,
        load: Load,
        deadline_ns: Callable[[Options], int],
        instruments: CoordinatorInstruments,
    ) -> None:
        self._buckets = exact.buckets
        self._vnodes = vnodes
        self._peers = peers
        self._load = load
        self._instruments = instruments
        self._deadline_ns = deadline_ns
        self._now_ns = vnodes.clock.monotonic_ns
        self._tasks: set[asyncio.Task[None]] = set()
        peers.serve(Kind.OWNER, self._serve)

    def stop(self) -> None:
        for task in self._tasks:
            task.cancel()

    def partition_of(self, bucket: bytes, key: bytes) -> int:
        ledger = self._buckets[bucket].ledger
        return ledger.partition_of(Named.of(ledger.bucket, key).digest)

    def owner(self, bucket: bytes, key: bytes, *, is_passed: bool = False) -> NodeId | None:
        """The node to which requests on a key go; None if they stay here."""
        place = self._buckets[bucket].places(is_passed=is_passed)[self.partition_of(bucket, key)]
        return None if isinstance(place, Term) else place

    def _term(self, bucket: ExactBucket, partition: int, options: Options) -> Term | None:
        """The open term whose records a request may see before they are confirmed."""
        place = bucket.places()[partition]
        is_away = isinstance(options, AtHome) and options.partition != partition
        return place if isinstance(place, Term) and not is_away else None

    def _may_be_old(self, bucket: ExactBucket, partition: int, options: Options) -> bool:
        """Whether a request takes this replica's copy without asking anybody."""
        is_replica = bucket.me in bucket.wanted[partition] and bucket.ledger.conditions[partition] == SOUND
        return options.r == 1 and is_replica and not isinstance(options, AtHome)

    # Confirmations.

    def confirm(
        self,
        name: bytes,
        keys: Sequence[bytes],
        since_ns: int,
        deadline_ns: int,
        done: Callable[[Unavailable | None], None],
        *,
        writes: bool,
    ) -> None:
        """Call ``done`` once majorities have confirmed all that a request may have seen of this node's terms.

        Args:
            keys: The keys that the request has used; none if they are unknown.
            since_ns: The time at which the request began.
        """
        bucket = self._buckets[name]
        if bucket.lost_ns >= since_ns:
            done(Unavailable("no majority of the exact partition has confirmed, the owner has changed"))
            return
        terms = [term for term in bucket.terms if term.used_ns >= since_ns]
        if len(terms) > 1 and 0 < len(keys) <= _PAGE_KEYS:
            roles = [bucket.roles[self.partition_of(name, key)] for key in keys]
            terms = [term for term in terms if term in roles]
        left, worst = len(terms) + 1, None

        def count(error: Unavailable | None) -> None:
            nonlocal left, worst
            left, worst = left - 1, worst or error
            if not left:
                if terms:
                    self._instruments.count_confirmed(
                        worst is None, self._now_ns() - since_ns, not writes, writes
                    )
                done(worst)

        for term in terms:
            term.confirm(count, deadline_ns)
        count(None)

    async def confirmed(
        self, name: bytes, keys: Sequence[bytes], since_ns: int, options: Options, *, writes: bool
    ) -> None:
        """Wait for ``confirm``. Raises ``Unavailable`` with the outcome of the request."""
        try:
            await result_of(
                partial(self.confirm, name, keys, since_ns, self._deadline_ns(options), writes=writes)
            )
        except Unavailable as error:
            raise outcome_of(error, wrote=writes) from None

    # Records.

    def read(
        self,
        addresses: Sequence[Address],
        options: Options,
        done: Callable[[Found | SadikError], None],
        *,
        quorum: bool = True,
    ) -> None:
        """Like ``Updates.read``. The records of open terms come before this returns."""
        parts: dict[tuple[ExactBucket, int], list[Address]] = {}
        partitions = {place: self.partition_of(*place) for place in {(one[0], one[1]) for one in addresses}}
        for address in addresses:
            parts.setdefault((self._buckets[address[0]], partitions[address[0], address[1]]), []).append(
                address
            )
        if all(self._term(*part, options) or self._may_be_old(*part, options) for part in parts):
            try:
                found = self._read_here(parts, options)
            except Misrouted:
                # The term has ended, because a record cannot be read. The next owner has a sound copy.
                pass
            except SadikError as error:
                done(error)
                return
            else:
                done(found)
                return
        self._spawn(self._read_later(parts, options, quorum=quorum), done)

    def _spawn(self, work: Coroutine[Any, Any, Callable[[], Any]], done: Callable[[Any], None]) -> None:
        """Run ``work``, and give ``done`` the result of the step that it returns, or its error."""

        async def run() -> None:
            try:
                result = (await work)()
            except SadikError as error:
                result = error
            done(result)

        task = asyncio.get_running_loop().create_task(run())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _read_later(
        self, parts: dict[tuple[ExactBucket, int], list[Address]], options: Options, *, quorum: bool
    ) -> Callable[[], Found]:
        """Get copies of the partitions that are not here. The result reads the others."""
        deadline_ns, copies = self._deadline_ns(options), {}

        async def fetch(bucket: ExactBucket, partition: int) -> None:
            await self._wait_for_owner(bucket, partition, deadline_ns)
            # A caller without a quorum may have used an older copy before it has waited.
            if not (quorum and self._term(bucket, partition, options)):
                wanted = parts.pop((bucket, partition))
                request = ReadSets(bucket.name, partition, 0, [address[1:] for address in wanted])
                copies.update(self._copies(wanted, await self._ask(request, deadline_ns)))

        while away := [part for part in parts if not (quorum and self._term(*part, options))]:
            await _all(fetch(*part) for part in away[:_AT_ONCE])
        return lambda: copies | self._read_here(parts, options)

    def _read_here(self, parts: dict[tuple[ExactBucket, int], list[Address]], options: Options) -> Found:
        by_term: dict[Term | None, list[Address]] = {}
        for part, addresses in parts.items():
            by_term.setdefault(self._term(*part, options), []).extend(addresses)
        found: Found = {}
        for term, addresses in by_term.items():
            found |= self._records(term, addresses)
        return found

    def _records(self, term: Term | None, addresses: Sequence[Address]) -> Found:
        """This node's records. The owner first deletes the keys that have expired."""
        vnodes = self._vnodes
        wanted: list[Wanted] = [(vnodes.buckets.get(bucket), *place) for bucket, *place in addresses]
        while True:
            before_ms = vnodes.clock.wall_ms()
            records = vnodes.records(wanted)
            now_ms = max(before_ms, vnodes.clock.wall_ms())
            expired: list[Item] = []
            for record in records.values():
                record.mint = term or _COPIED
                if not record.readable:
                    self._doubt(term, record.bucket, record.digest)
                elif term and not record.element and upkeep.has_expired(record.stored, now_ms):
                    expired.append((record.digest, record.name, record.stored))
            if term is not None:
                term.use()
            if term is None or not expired:
                return records
            upkeep.delete(term, expired)

    def _doubt(self, term: Term | None, name: bytes, digest: bytes) -> None:
        """Have a copy with an unreadable record replaced. Raises ``Misrouted`` if the term ends."""
        bucket = self._buckets[name]
        bucket.doubt(bucket.ledger.partition_of(digest))
        if term is not None and not term.is_open:
            raise Misrouted(
                "the owner cannot read a record, and gets it from another replica; nothing was done"
            )

    def _copies(self, addresses: Sequence[Address], reply: OwnerReply) -> Found:
        found: Found = {}
        for address, (digest, name, stored), exists in zip(addresses, reply.items, reply.exist, strict=True):
            record = found[address] = Record(
                bucket=address[0],
                key=address[1],
                name=name,
                digest=digest,
                stored=stored,
                base=stored,
                readable=True,
                floor=0,
                now_ms=reply.number,
                mint=_COPIED,
                element=address[2] if len(address) > 2 else b"",
            )
            record.has_elements = partial(_says, exists)
        for address, record in found.items():
            if record.element:
                record.owner = found[address[:2]]
        return found

    def commit(
        self, records: Sequence[Record], done: Callable[[SadikError | None], None], deadline_ns: int
    ) -> None:
        """Store changed records here, as one entry for each term. No majority has confirmed them yet."""
        by_term: dict[Term, list[Record]] = {}
        for record in records:
            if not isinstance(record.mint, Term) or not record.mint.is_open:
                self._spawn(self._misrouted(record, deadline_ns), done)
                return
            by_term.setdefault(record.mint, []).append(record)
        failure: SadikError | None = None
        for number, (term, changed) in enumerate(by_term.items()):
            try:
                upkeep.write_records(term, changed)
            except (LimitReached, StorageError) as error:
                failure = StorageError(str(error), maybe_applied=True) if number else error
                break
        done(failure)

    async def _misrouted(self, record: Record, deadline_ns: int) -> Callable[[], SadikError]:
        """Refuse a commit once its command can go to an owner."""
        if (bucket := self._buckets.get(record.bucket)) is not None:
            await self._wait_for_owner(bucket, bucket.ledger.partition_of(record.digest), deadline_ns)
        return partial(Misrouted, "this node does not own the exact partition; nothing was done")

    async def mark(self, name: bytes, key: bytes, options: Options) -> int:
        """The owner's mark of a key (``Term.mark``). Raises ``Unavailable``."""
        request = Mark(name, self.partition_of(name, key), 0, key)
        return (await self._ask(request, self._deadline_ns(options))).number

    # Whole collections, and whole buckets.

    async def members(self, name: bytes, key: bytes, kind: int, options: Options) -> kernel.Members | None:
        """Like ``MemberRequests.members``."""
        bucket, partition, deadline_ns = (
            self._buckets[name],
            self.partition_of(name, key),
            self._deadline_ns(options),
        )
        named = Named.of(bucket.ledger.bucket, key)
        while True:
            if not self._may_be_old(bucket, partition, options):
                await self._wait_for_owner(bucket, partition, deadline_ns)
            term = self._term(bucket, partition, options)
            if term is not None or self._may_be_old(bucket, partition, options):
                try:
                    found = await self._members_here(term, named, kind)
                except Misrouted:
                    continue
                return found if found is not None and len(found) else None
            reply = await self._ask(ReadCollection(name, partition, 0, key, kind), deadline_ns)
            if self._term(bucket, partition, options) is None:
                found = kernel.Members(named.name, kind, reply.number, amounts.add_up)
                found.is_whole = True
                for item in reply.items:
                    found.put(*item)
                return found if len(found) else None

    async def _members_here(self, term: Term | None, named: Named, kind: int) -> kernel.Members | None:
        """Raises ``Misrouted`` if the term ends meanwhile."""
        found: kernel.Members | None = None
        while term is None or term.is_open:
            (record,) = self._records(term, [(named.bucket.name, named.key)]).values()
            if record.kind != kind:
                if record.exists:
                    raise WrongType
                return None
            if (kept := self._vnodes.member_index.find(named, kind, record.view.bottom)) is not None:
                return kept.members
            found = await self._load(named, kind, record.view.bottom)
            if not found.is_whole:
                self._doubt(term, named.bucket.name, named.digest)
                raise CorruptRecord("a record of this collection cannot be read")
        raise Misrouted("the owner of the exact partition has just changed; nothing was done")

    async def clear(self, name: bytes, options: Options) -> None:
        """Delete all keys of a bucket, partition by partition. Raises ``Unavailable``."""
        count = len(self._buckets[name].roles)
        try:
            for first in range(0, count, _AT_ONCE):
                partitions = range(first, min(count, first + _AT_ONCE))
                await _all(self._ask(Clear(name, one, 0), self._deadline_ns(options)) for one in partitions)
        except SadikError as error:
            why = str(error).rpartition("; ")[0] or str(error)
            raise Unavailable(
                f"{why}; a part of the flush may have been applied", maybe_applied=True
            ) from error

    async def restore(self, name: bytes, partition: int, pieces: list[restoring.Piece]) -> int:
        """``restoring.restore`` at the owner, confirmed by a majority. Raises ``Unavailable``."""
        return (await self._ask(Restore(name, partition, 0, pieces), self._deadline_ns(Options()))).number

    async def wait_until_open(self, name: bytes, options: Options) -> None:
        """Return once each partition has an owner that a majority follows. Raises ``Unavailable``."""
        count = len(self._buckets[name].roles)
        for first in range(0, count, _AT_ONCE):
            partitions = range(first, min(count, first + _AT_ONCE))
            await _all(
                self._ask(ReadSets(name, one, 0, []), self._deadline_ns(options)) for one in partitions
            )

    # Requests for the owner.

    async def _wait_for_owner(self, bucket: ExactBucket, partition: int, deadline_ns: int) -> None:
        while bucket.places()[partition] is None:
            await self._pause(no_owner(bucket, partition), deadline_ns)

    async def _pause(self, error: Unavailable, deadline_ns: int) -> None:
        """Wait for a tick. Raises the error instead if no repetition can succeed in time."""
        if not isinstance(error, Misrouted):
            raise error
        if self._now_ns() + TICK_MS * 1_000_000 >= deadline_ns:
            raise Unavailable(str(error))
        await asyncio.sleep(TICK_MS / 1000)

    async def _ask(self, request: OwnerRequest, deadline_ns: int) -> OwnerReply:
        while True:
            try:
                return await self._pass_on(request, deadline_ns, is_passed=False)
            except Misrouted as error:
                await self._pause(error, deadline_ns)

    async def _pass_on(self, request: OwnerRequest, deadline_ns: int, *, is_passed: bool) -> OwnerReply:
        bucket = self._buckets[request.bucket]
        place = bucket.places(is_passed=is_passed)[request.partition]
        if place is None:
            raise no_owner(bucket, request.partition)
        if isinstance(place, Term):
            reply = await self._answer(place, request)
            try:
                await result_of(partial(place.confirm, deadline_ns=deadline_ns))
            except Unavailable as error:
                raise outcome_of(error, wrote=isinstance(request, Clear | Restore)) from None
            return reply
        left_ms = max(1, (deadline_ns - self._now_ns()) // 1_000_000)
        payload = encode(msgspec.structs.replace(request, timeout_ms=left_ms))
        try:
            return decoded(await self._peers.call(place, Kind.OWNER, payload, timeout_ms=left_ms), OwnerReply)
        except Unavailable as error:
            # A late ``Clear`` would delete keys that were written after the flush was acknowledged.
            if not error.maybe_applied or isinstance(request, Clear):
                raise
            # A read may run twice, so the next owner gets it.
            raise Misrouted(f"{str(error).partition('; ')[0]}; nothing was read") from None

    async def _serve(self, peer: NodeId, payload: bytes) -> bytes:
        request: OwnerRequest = decoded(payload, OwnerRequest)  # type: ignore[arg-type]
        if request.bucket not in self._buckets:
            raise Misrouted("the node does not know of the exact bucket yet; nothing was done")
        if request.partition >= len(self._buckets[request.bucket].roles):
            raise InvalidRequest(f"there is no partition {request.partition}")
        deadline_ns = self._now_ns() + request.timeout_ms * 1_000_000
        return encode(await self._pass_on(request, deadline_ns, is_passed=True))

    async def _answer(self, term: Term, request: OwnerRequest) -> OwnerReply:
        """The owner's reply, which is not confirmed yet."""
        if isinstance(request, ReadSets):
            now_ms = self._vnodes.clock.wall_ms()
            addresses = [(request.bucket, *place) for place in request.places]
            found = self._records(term, addresses)
            records = [found[address] for address in addresses]
            exist = [not record.element and bool(record.kind) and record.exists for record in records]
            if not all(record.readable for record in records):
                raise CorruptRecord("the stored record of this key cannot be read")
            return OwnerReply(
                now_ms, [(record.digest, record.name, record.stored) for record in records], exist
            )
        if isinstance(request, Mark):
            # The read deletes a key that has expired already, which must not count as a change.
            (record,) = self._records(term, [(request.bucket, request.key)]).values()
            return OwnerReply(mark_of(record))
        if isinstance(request, ReadCollection):
            named = Named.of(term.ledger.bucket, request.key)
            members = await self._members_here(term, named, request.kind)
            return OwnerReply() if members is None else OwnerReply(members.floor, self._elements(named))
        if isinstance(request, Restore):
            read = partial(self._readable, term, request.bucket)
            return OwnerReply(await restoring.restore(term, request.pieces, read))
        await self._clear(term, request.partition)
        return OwnerReply()

    def _readable(self, term: Term, name: bytes, key: bytes) -> Record:
        """The owner's record of a key. A salvaged term takes an unreadable record for a missing one."""
        (record,) = self._records(term, [(name, key)]).values()
        if not record.readable:
            record.restore((b"", False, True))
        return record

    def _elements(self, named: Named) -> list[Item]:
        items: list[Item] = []
        (after, last), size = range_of(named.digest), 0
        while page := self._vnodes.engine.scan(
            after, last, _PAGE_KEYS, _PAGE_BYTES, named.bucket.space | ELEMENTS
        ):
            for digest, _, _, name, stored in page:
                if stored is None:
                    raise CorruptRecord("a record of this collection cannot be read")
                items.append((digest, name, stored))
                size += len(name) + len(stored)
            if size > self._vnodes.read_bytes_max:
                raise LimitReached(
                    f"the collection takes more than {self._vnodes.read_bytes_max} bytes, too much to "
                    "send to another node; give the keys of this command the same {tag}"
                )
            after = page[-1].digest
        return items

    async def _clear(self, term: Term, partition: int) -> None:
        ledger = term.ledger
        after, last = digest_range(partition, ledger.partition_bits)
        while page := self._vnodes.engine.scan(after, last, _PAGE_KEYS, _PAGE_BYTES, ledger.bucket.space):
            if not term.is_open:
                raise Misrouted("the owner of the exact partition has just changed; nothing was done")
            lost = [entry.digest for entry in page if entry.value is None]
            keys = [(one.digest, one.name, one.value) for one in page if one.value is not None]
            upkeep.delete(term, keys, lost)
            after = page[-1].digest
            await asyncio.sleep(0)


def _says(exists: bool, record: Record) -> bool:
    return exists


async def _all(work: Iterable[Awaitable[object]]) -> None:
    """Wait for all, and then raise the first error."""
    for outcome in await asyncio.gather(*work, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
