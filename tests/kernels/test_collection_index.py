"""In-memory collections: their content, order and paging, and how they track writes."""

from __future__ import annotations

import math
import random
import struct

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from sadik.errors import CorruptRecord
from sadik.kernels.native import batch as native_batch
from sadik.kernels.native import collection_index as native
from sadik.kernels.native import digest, typed, versions
from sadik.kernels.reference import batch as reference_batch
from sadik.kernels.reference import collection_index as reference
from tests.kernels.version_cases import written

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])
KEY = digest.address_name(b"b", b"key")
HALF = digest.digest(KEY)[:8]

NAMES = st.sampled_from([b"", *(b"%d" % i for i in range(40)), b"n" * 600])
SCORES = st.sampled_from([0.0, -0.0, 1.0, -1.5, 1e300, math.inf, -math.inf, 0.1, 2.0**60])


def address(kind: int, name: bytes) -> tuple[bytes, bytes]:
    """Digest and stored name of an element."""
    whole = KEY + bytes([kind]) + name
    return HALF + digest.digest(whole)[:8], whole


def payload_of(kind: int, what: bytes | float) -> bytes:
    return struct.pack("<d", what) if isinstance(what, float) else what if kind != native.SET else b""


def add_up(kind: int, payload: bytes | None, total: int) -> bytes:
    if kind == native.SORTED:
        return struct.pack("<d", total + (struct.unpack("<d", payload)[0] if payload else 0.0))
    return b"%d" % (total + len(payload or b""))


def empty(twin, kind):
    return twin.CollectionIndex(KEY, kind, 0, add_up)


def filled(twin, kind, items, timestamp=100):
    collection = empty(twin, kind)
    for name, what in items:
        assert collection.put(*address(kind, name), written(timestamp, payload_of(kind, what)))
    return collection


def snapshot(collection) -> dict:
    """Everything that can be queried from a collection."""
    seen = {
        "len": len(collection),
        "items": collection.items(),
        "names": collection.names(),
        "values": collection.values(),
        "print": collection.fingerprint,
        "record": collection.record_print,
        "parts": collection.fingerprints(4),
        "prints": [collection.prints(3, part) for part in range(8)],
        "random": collection.random(3, 5) + collection.random(9, 6, True),
        "page": collection.page(0, 5),
    }
    if collection.kind == native.SORTED:
        seen["range"] = collection.range(0, 1000)
        seen["ranks"] = [collection.rank(name) for name in collection.names()]
        seen["scores"] = [collection.by_score(-1.5, high, True, False) for high in (1.0, 0.1, math.inf)]
        seen["reply"] = [collection.encode_range(1, 9, True, True, protocol) for protocol in (2, 3)]
    elif collection.kind == native.LIST:
        seen["entries"] = collection.entries(0, 1000)
        assert seen["entries"] == sorted(collection.items())
        assert [collection.name_at(rank) for rank in range(len(collection))] == sorted(collection.names())
        with pytest.raises(IndexError):
            collection.name_at(len(collection))
        seen["reply"] = collection.encode_range(1, 9, False, False, 2)
        values = [b"", *collection.values()[-2:]]
        searches = [(3, 999, False), (999, 999, True), (2, 4, True), (0, 9, False)]
        seen["ranks"] = [collection.ranks_of(value, *how) for value in values for how in searches]
    else:
        seen["reply"] = [collection.encode(part, protocol) for part in (1, 2, 3) for protocol in (2, 3)]
    return seen


STEPS = st.lists(
    st.tuples(st.just("put"), NAMES, SCORES, st.binary(max_size=5))
    | st.tuples(st.just("remove"), NAMES)
    | st.tuples(st.just("delete"), NAMES)
    | st.tuples(st.just("floor"), st.integers(0, 60)),
    max_size=60,
)


@pytest.mark.parametrize("kind", [native.SET, native.HASH, native.SORTED, native.LIST])
@given(steps=STEPS)
@example(steps=[("put", b"0", 0.0, b""), ("put", b"0", -0.0, b"")])
def test_twins_agree_with_each_other_and_with_a_model(kind, steps):
    twins = [empty(native, kind), empty(reference, kind)]
    for collection in twins:
        collection.record = written(1, b"head")
    model: dict[bytes, tuple[int, bytes]] = {}
    cleared_at = 0
    for timestamp, (step, *what) in enumerate(steps, 1):
        if step == "floor":
            cleared_at = max(cleared_at, what[0])
            assert [collection.advance_cleared_at(what[0]) for collection in twins] == [True, True]
        elif step == "remove":
            model.pop(what[0], None)
            assert len({collection.remove(address(kind, what[0])[0]) for collection in twins}) == 1
        else:
            payload = (
                payload_of(kind, what[1] if kind == native.SORTED else what[2]) if step == "put" else b""
            )
            model[what[0]] = (timestamp if step == "put" else 0, payload)
            flags = versions.TOMBSTONE if step == "delete" else 0
            stored = versions.event(b"", None, 7, timestamp, flags, payload=payload)
            assert [collection.put(*address(kind, what[0]), stored) for collection in twins] == [True, True]
    left = {name: payload for name, (timestamp, payload) in model.items() if timestamp > cleared_at}
    if kind == native.SORTED:
        assert {name: struct.pack("<d", score) for name, score in twins[0].range(0, 99)} == left
    else:
        assert dict(twins[0].items()) == left
    assert snapshot(twins[0]) == snapshot(twins[1])
    for cleared_at in (0, 10, 40):
        copies = [collection.above(cleared_at) for collection in twins]
        assert snapshot(copies[0]) == snapshot(copies[1])
        assert twins[0].advance_cleared_at(cleared_at)
        assert twins[1].advance_cleared_at(cleared_at)
        seen = [
            (sorted(collection.items()), collection.fingerprint, collection.cleared_at)
            for collection in (copies[0], twins[0])
        ]
        assert seen[0] == seen[1]
    for name in (b"1", b"n" * 600, b"absent"):
        assert (name in twins[0], twins[0].get(name)) == (name in twins[1], twins[1].get(name))


@given(
    timestamps=st.lists(st.integers(1, 30), max_size=20),
    first=st.integers(-1, 20),
    length=st.integers(0, 20),
    latest=st.integers(0, 40),
)
def test_clearance_removes_only_elements_in_the_rank_range(timestamps, first, length, latest):
    """It removes as many as a single clear timestamp can."""
    twins = [empty(native, native.SORTED), empty(reference, native.SORTED)]
    for score, timestamp in enumerate(timestamps):
        for collection in twins:
            collection.put(
                *address(native.SORTED, b"%d" % score), written(timestamp, payload_of(3, float(score)))
            )
    ranks = range(max(0, first), max(0, min(first + length, len(timestamps))))
    cleared_at, gone = native.CollectionIndex.clearance(twins[0], first, first + length, latest)
    assert (cleared_at, gone) == twins[1].clearance(first, first + length, latest)
    assert gone == sum(timestamps[rank] <= cleared_at for rank in ranks)
    assert all(timestamp > cleared_at for rank, timestamp in enumerate(timestamps) if rank not in ranks)
    others = [timestamp for rank, timestamp in enumerate(timestamps) if rank not in ranks]
    assert gone == sum(timestamps[rank] < min([latest + 1, *others]) for rank in ranks)


@TWINS
def test_clearance_never_removes_an_element_partially(twin):
    """A counter's base score and its increments may lie on different sides of a clear timestamp."""
    collection = empty(twin, twin.SORTED)
    for name, timestamp in ((b"a", 5), (b"b", 6), (b"c", 20)):
        collection.put(*address(twin.SORTED, name), written(timestamp, payload_of(3, 1.0)))
    collection.put(*address(twin.SORTED, b"d"), typed.increment(written(7, payload_of(3, 1.0)), 7, 1, 15, 10))
    assert collection.clearance(0, 4, 10) == (6, 2)
    assert collection.clearance(0, 4, 15) == (15, 3)
    assert collection.clearance(0, 4, 30) == (20, 4)
    for number in range(20):
        stored = typed.increment(written(100 + 10 * number, payload_of(3, 1.0)), 0, 1, 115 + 10 * number, 1)
        collection.put(*address(twin.SORTED, b"stair%d" % number), stored)
    assert collection.clearance(0, 24, 290) == (0, 0)


@TWINS
def test_an_add_survives_a_remove_that_has_not_seen_it(twin):
    collection = empty(twin, twin.SET)
    add = written(5, b"", actor=1)
    remove = versions.event(b"", None, 2, 9, versions.TOMBSTONE)
    collection.put(*address(twin.SET, b"a"), versions.merge(add, remove))
    assert b"a" in collection
    alone = filled(twin, twin.SET, [])
    alone.put(*address(twin.SET, b"a"), add)
    # Replicas purge tombstones at different times.
    assert collection.fingerprint == alone.fingerprint != 0
    collection.put(*address(twin.SET, b"a"), versions.event(add, None, 2, 9, versions.TOMBSTONE))
    assert (len(collection), collection.fingerprint) == (0, 0)


@TWINS
def test_totals_are_added_up_and_cleared_by_a_later_clear_timestamp(twin):
    collection = empty(twin, twin.HASH)
    digest_and_name = address(twin.HASH, b"a")
    counted = typed.increment(written(5, b"xyz"), 5, 1, 7, 10)
    collection.put(*digest_and_name, counted)
    assert collection.get(b"a") == b"13"
    collection.put(*digest_and_name, typed.increment(counted, 5, 1, 9, 10))
    assert collection.get(b"a") == b"23"
    # This timestamp hides the base value but not the total, so only the record can tell what is left.
    assert not collection.advance_cleared_at(6)
    assert collection.get(b"a") == b"23"
    assert collection.advance_cleared_at(4)
    assert collection.advance_cleared_at(7)
    assert (len(collection), collection.cleared_at) == (0, 7)


@TWINS
def test_many_elements_are_loaded_from_columns(twin):
    collection = empty(twin, twin.HASH)
    rows = [(*address(twin.HASH, b"%d" % i), written(i + 1, b"v" * i)) for i in range(100)]
    rows.insert(7, (digest.digest(KEY), KEY, written(5, b"the key")))
    digests, names, values = (b"".join(column) for column in zip(*rows, strict=True))
    lengths = [struct.pack(f"={len(rows)}I", *(len(row[at]) for row in rows)) for at in (1, 2)]
    collection.load(len(rows), digests, names, lengths[0], values, lengths[1])
    assert collection.items() == sorted((b"%d" % i, b"v" * i) for i in range(100))
    with pytest.raises(ValueError, match="lengths exceed"):
        collection.load(len(rows), digests, names, lengths[0], values[:-1], lengths[1])
    with pytest.raises(ValueError, match="too short: expected"):
        collection.load(len(rows) + 1, digests, names, lengths[0], values, lengths[1])
    with pytest.raises(CorruptRecord):
        collection.load(
            len(rows), digests, names, lengths[0], values.replace(b"v" * 50, b"v" * 49 + b"\0"), lengths[0]
        )


@TWINS
def test_the_latest_changes_are_remembered_from_the_first_mark_on(twin):
    collection = filled(twin, twin.SET, [(b"%d" % i, b"") for i in range(10)])
    assert collection.since(5) is None
    mark = collection.mark()
    assert collection.since(mark) == []
    addresses = [address(twin.SET, b"%d" % i) for i in range(200)]
    for digest_and_name in [*addresses[:3], addresses[2]]:
        collection.put(*digest_and_name, written(300, b""))
    assert collection.since(mark) == sorted(key[8:] for key, _ in addresses[:3])
    assert collection.since(mark + 3) == [addresses[2][0][8:]]
    assert collection.since(mark + 5) is None
    for digest_and_name in addresses:
        collection.put(*digest_and_name, written(300, b""))
    assert collection.since(mark) is None
    assert collection.since(collection.mark() - 128) == sorted(key[8:] for key, _ in addresses[72:])
    assert collection.since(collection.mark() - 129) is None


@TWINS
def test_records_that_are_not_its_elements_are_refused(twin):
    collection = filled(twin, twin.SET, [(b"a", b"")])
    assert not collection.put(*address(twin.HASH, b"b"), written(5, b""))
    assert not collection.put(digest.digest(KEY), KEY, written(5, b""))
    with pytest.raises(CorruptRecord):
        collection.put(*address(twin.SET, b"b"), b"nonsense")
    with pytest.raises(ValueError, match="16"):
        collection.put(b"short", address(twin.SET, b"b")[1], b"")
    assert collection.names() == [b"a"]


@TWINS
def test_paging_returns_each_element_once_while_others_are_added_and_removed(twin):
    rng = random.Random(3)
    stay = [b"stay%d" % i for i in range(300)]
    collection = filled(twin, twin.HASH, [(name, b"v") for name in stay])
    seen: list[bytes] = []
    cursor, rounds = 0, 0
    while cursor or not rounds:
        cursor, items = collection.page(cursor, 7)
        seen += [name for name, _ in items]
        rounds += 1
        for _ in range(20):
            name = b"%d" % rng.randrange(500)
            flags = rng.randrange(2) * versions.TOMBSTONE
            collection.put(*address(twin.HASH, name), versions.event(b"", None, 7, 200 + rounds, flags))
    assert sorted(name for name in seen if name.startswith(b"stay")) == sorted(stay)
    assert collection.page(1 << 60, 5) == (0, [])


@TWINS
@pytest.mark.parametrize("count", [0, 2, 5, 70, 300, 512, 513])
def test_replies_have_one_order_whatever_the_order_of_the_writes(twin, count):
    """A client may get HKEYS from one node and HVALS from another, and zip them."""
    items = [(b"field %d" % number, b"%d" % number) for number in range(count)]
    forward, backward = filled(twin, native.HASH, items), filled(twin, native.HASH, reversed(items))
    for part in (native.NAMES, native.VALUES, native.BOTH):
        assert forward.encode(part, 2) == backward.encode(part, 2)
    assert forward.encode(native.NAMES, 2).split(b"\r\n")[2::2] == [
        name for name, _ in forward.page(0, 1000)[1]
    ]
    assert (forward.page(0, 1000)[1] == sorted(items)) == (count <= twin.SMALL_MAX)


@TWINS
def test_a_small_set_has_its_integers_first_after_any_change(twin):
    names = [b"%d" % number for number in (-(2**63), -10, -9, 0, 9, 10, 2**63 - 1)]
    names += [b"", b"-0", b"01", b"%d" % 2**63, b"a"]
    collection = empty(twin, native.SET)
    for name in random.Random(1).choices(names, k=200):
        if not collection.remove(address(native.SET, name)[0]):
            collection.put(*address(native.SET, name), written(100, b""))
        assert collection.names() == [name for name in names if name in collection]


@TWINS
def test_ranks_and_scores(twin):
    collection = filled(twin, twin.SORTED, [(b"%03d" % i, float(i // 2)) for i in range(1000)])
    assert collection.rank(b"007") == 7
    assert collection.rank(b"none") is None
    assert collection.by_score(2, 3) == (4, 8)
    assert collection.by_score(2, 3, True, True) == (6, 6)
    assert collection.by_score(9, 3) == (18, 18)
    assert collection.by_score(-math.inf, math.inf) == (0, 1000)
    assert collection.range(998, 2000, True) == [(b"999", 499.0), (b"998", 499.0)]
    assert collection.encode_range(0, 2, False, True, 2) == (
        b"*4\r\n$3\r\n000\r\n$1\r\n0\r\n$3\r\n001\r\n$1\r\n0\r\n"
    )
    assert collection.encode_range(0, 1, False, True, 3) == b"*1\r\n*2\r\n$3\r\n000\r\n,0\r\n"
    assert collection.encode_range(5, 5, False, False, 2) == b"*0\r\n"


@TWINS
def test_lexicographic_range_with_equal_scores(twin):
    collection = filled(twin, twin.SORTED, [(name, 1.0) for name in (b"a", b"b", b"ba", b"c")])
    assert collection.by_name(None, None) == (0, 4)
    assert collection.by_name(b"b", b"c") == (1, 4)
    assert collection.by_name(b"b", b"c", True, True) == (2, 3)
    assert collection.by_name(b"z", None) == (4, 4)
    assert empty(twin, twin.SORTED).by_name(b"a", b"b") == (0, 0)


@TWINS
def test_lexicographic_range_with_unequal_scores_is_one_contiguous_run(twin):
    names = [b"b", b"a", b"c", b"b2"]
    collection = filled(twin, twin.SORTED, [(name, float(rank)) for rank, name in enumerate(names)])
    assert collection.by_name(b"b", None) == (0, 4)
    assert collection.by_name(b"b", None, reverse=True) == (2, 4)
    assert collection.by_name(b"b", None, True) == (2, 4)
    assert collection.by_name(None, b"b2") == (0, 2)
    assert collection.by_name(b"c", None) == (0, 0)  # the last name is below the bound, so Redis gives up


@given(
    names=st.permutations([b"%03d" % i for i in range(150)]),
    bounds=st.tuples(*[st.none() | st.binary(max_size=2) | st.integers(0, 149).map(b"%03d".__mod__)] * 2),
    flags=st.tuples(*[st.booleans()] * 3),
    count=st.sampled_from([3, 127, 128, 129, 150]),
)
def test_twins_find_the_same_run_of_names(names, bounds, flags, count):
    items = [(name, float(rank)) for rank, name in enumerate(names[:count])]
    found = [filled(twin, twin.SORTED, items).by_name(*bounds, *flags) for twin in (native, reference)]
    assert found[0] == found[1]


@TWINS
@pytest.mark.parametrize(
    ("score", "text"),
    [
        (3.0, b"3"),
        (0.1, b"0.1"),
        (-2.5, b"-2.5"),
        (1.6e9, b"1600000000"),
        (1e17, b"100000000000000000"),
        (1.7e18, b"1700000000000000000"),
        (-(2.0**62), b"-4611686018427387904"),
        (2.0**62 + 1024, b"4611686018427389000"),
        (2.0**64, b"18446744073709552000"),
        (1e19, b"1e+19"),
        (1.7976931348623157e308, b"1.7976931348623157e+308"),
        (5e-324, b"5e-324"),
        (1e-6, b"0.000001"),
        (0.0012345678, b"0.0012345678"),
        (-0.00012345678, b"-1.2345678e-4"),
        (1700000000.123456, b"1700000000.123456"),
        (123456.1234567, b"1.234561234567e+5"),
        (math.inf, b"inf"),
        (-math.inf, b"-inf"),
        (-0.0, b"-0"),
        (1e-7, b"1e-7"),
    ],
)
def test_scores_have_the_shortest_text(twin, score, text):
    """The texts are those of Redis 7.2."""
    assert twin.score_text(score) == text


@given(score=st.floats() | st.builds(round, st.floats(-1e12, 1e12), st.integers(-9, 9)))
def test_the_text_of_a_score_round_trips(score):
    text = native.score_text(score)
    assert text == reference.score_text(score)
    assert repr(float(text)) == repr(score)


@TWINS
def test_random_elements(twin):
    collection = filled(twin, twin.SET, [(b"%d" % i, b"") for i in range(20)])
    chosen = [name for seed in range(200) for name in collection.random(5, seed)]
    assert all(len(set(collection.random(5, seed))) == 5 for seed in range(50))
    assert min(chosen.count(b"%d" % i) for i in range(20)) > 25
    assert len(collection.random(100, 1)) == 20
    assert len(collection.random(100, 1, True)) == 100
    assert empty(twin, twin.SET).random(3, 1, True) == []


@TWINS
def test_an_index_follows_what_a_batch_writes(twin):
    columns = native_batch if twin is native else reference_batch
    index = twin.Index()
    collection = filled(twin, twin.HASH, [(b"a", b"1"), (b"b", b"2")])
    index.add(digest.digest(KEY), collection)
    other = digest.address_name(b"b", b"other")
    items = [
        (*address(twin.HASH, b"a"), versions.event(b"", None, 7, 200, versions.TOMBSTONE)),
        (*address(twin.HASH, b"c"), written(201, b"3")),
        (digest.digest(other), other, written(202, b"x")),
        (digest.digest(KEY), KEY, written(203, b"head")),
    ]
    index.update(columns.Batch.of_sets(items))
    assert collection.items() == [(b"b", b"2"), (b"c", b"3")]
    assert collection.record == items[3][2]
    assert (index.get(digest.digest(KEY)), index.get(digest.digest(other)), len(index)) == (
        collection,
        None,
        1,
    )
    assert collection.remove(address(twin.HASH, b"b")[0])
    assert not collection.remove(digest.digest(KEY))
    assert collection.items() == [(b"c", b"3")]
    index.discard(digest.digest(KEY))
    index.discard(digest.digest(KEY))
    index.update(columns.Batch.of_sets(items[:1]))
    assert (len(index), len(collection)) == (0, 1)


@pytest.mark.parametrize("kind", [native.HASH, native.SORTED, native.LIST])
def test_tables_grow_and_shrink_with_their_elements(kind):
    rng = random.Random(5)
    collection, twin, timestamp = empty(native, kind), empty(reference, kind), 0
    for count in (500, 30, 700, 3, 300):
        names = [b"%d" % i for i in range(700)]
        rng.shuffle(names)
        flags = 0 if count > len(collection) else versions.TOMBSTONE
        for name in names if flags else names[:count]:
            timestamp += 1
            if flags and len(collection) <= count:
                break
            payload = b"" if flags else payload_of(kind, float(timestamp) if kind == native.SORTED else name)
            stored = versions.event(b"", None, 7, timestamp, flags, payload=payload)
            for implementation in (collection, twin):
                implementation.put(*address(kind, name), stored)
            if timestamp % 40 == 0:
                assert snapshot(collection) == snapshot(twin)
    assert collection.advance_cleared_at(timestamp - 20)
    assert twin.advance_cleared_at(timestamp - 20)
    assert snapshot(collection) == snapshot(twin)
    assert len(collection) == 20


def test_a_large_sorted_set_stays_in_order():
    """Blocks are split and merged. The Python twin is too slow for this many elements."""
    rng = random.Random(1)
    collection, model = empty(native, native.SORTED), {}
    for timestamp in range(1, 30_000):
        name = b"%d" % rng.randrange(6000)
        if rng.random() < (0.3 if timestamp < 15_000 else 0.8):
            model.pop(name, None)
            stored = versions.event(b"", None, 7, timestamp, versions.TOMBSTONE)
        else:
            model[name] = float(rng.randrange(2000))
            stored = written(timestamp, struct.pack("<d", model[name]))
        collection.put(*address(native.SORTED, name), stored)
        if timestamp % 3000 == 0:
            order = sorted((score, name) for name, score in model.items())
            assert collection.range(0, len(collection)) == [(name, score) for score, name in order]
            assert [collection.rank(name) for _, name in order[::50]] == list(range(len(order)))[::50]


@pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])
def test_an_index_finds_its_collections_after_many_adds_and_discards(twin):
    rng, index, known = random.Random(1), twin.Index(), {}
    digests = [rng.randbytes(16) for _ in range(300)]
    for _ in range(3000):
        digest = rng.choice(digests)
        if rng.random() < 0.6:
            known[digest] = empty(twin, native.SET)
            index.add(digest, known[digest])
        else:
            known.pop(digest, None)
            index.discard(digest)
    assert len(index) == len(known)
    assert all(index.get(digest) is known.get(digest) for digest in digests)


@TWINS
def test_fields_expire_in_the_order_of_their_deadlines(twin) -> None:
    rng, collection, model = random.Random(1), empty(twin, native.HASH), {}
    for now_ms in range(0, 100, 10):
        for _ in range(600 if now_ms < 30 else 5):
            name, value = b"%d" % rng.randrange(700), b"v" * rng.randrange(3)
            when = -1 if rng.random() < 0.02 else now_ms + rng.randint(1, 40)
            collection.put(*address(native.HASH, name), versions.replace(b"", 7, 100, 0, 0, when, b"", value))
            model[name] = when, value
        collection = collection.above(0) if now_ms == 10 else collection
        due = sorted((when, name) for name, (when, _) in model.items() if 0 <= when <= now_ms + 10)
        assert collection.count_expired(now_ms + 10) == len(due)
        assert collection.expired(now_ms + 10, 9) == [
            (address(native.HASH, name)[0][8:], name) for _, name in due[:9]
        ]
        collection.expire(now_ms + 10)
        for _, name in due:
            del model[name]
        assert {name: (collection.expiry(name), value) for name, value in collection.items()} == model
        assert collection.next_expiry() == min((when for when, _ in model.values() if when >= 0), default=-1)
        assert collection.fingerprint == filled(twin, native.HASH, collection.items()).fingerprint


@TWINS
@pytest.mark.parametrize("kind", [native.SET, native.HASH, native.SORTED, native.LIST])
@pytest.mark.parametrize("seed", range(5))
def test_elements_on_disk_read_like_those_in_memory(twin, kind, seed):
    rng, disk = random.Random(seed), {}
    in_memory, on_disk = empty(twin, kind), empty(twin, kind)
    on_disk.use_disk(disk.get, 8, 2000, 1 << 30)
    for timestamp in range(1, 300):
        number = rng.randrange(80)
        element_digest, name = address(kind, b"alike" * (number % 3 * 20) + b"%d" % number)
        what = float(rng.randrange(3)) if kind == native.SORTED else rng.randbytes(rng.choice((1, 300)))
        stored = written(timestamp, payload_of(kind, what))
        if rng.random() < 0.2:
            stored = versions.event(b"", None, 7, timestamp, versions.TOMBSTONE)
        disk[element_digest[8:]] = name, stored
        for collection in (in_memory, on_disk):
            collection.load(
                1, element_digest, name, struct.pack("I", len(name)), stored, struct.pack("I", len(stored))
            )
        if timestamp == 200:
            on_disk.free_spare()
        if timestamp % 50 == 49:
            assert snapshot(on_disk) == snapshot(in_memory)
    assert twin is reference or on_disk.bytes_used() < in_memory.bytes_used()
