"""Anti-entropy's view of the local replica: pages without gaps, and trees corrected from the keys."""

from __future__ import annotations

from array import array

import msgspec

from sadik.comms.messages import encode
from sadik.node.repair.anti_entropy import messages as messages
from sadik.node.repair.anti_entropy.messages import Keys, decode_exchange_request
from tests.node.exchange_sides import DirectExchange, Side, address, packed_uint32


def test_wrong_trees_are_corrected_when_their_keys_are_listed() -> None:
    """Whatever the cause, no data is transferred, and only one exchange has to compare the keys."""
    left, right = Side(1), Side(2)
    for side in (left, right):
        side.fill(range(300))
    correct_roots = left.roots()
    for key in range(0, 300, 3):
        right.trees.update(3, 1, address(key), array("Q", [77]), array("Q", [0]))
    progress = DirectExchange(left, right).run()
    assert (progress.keys_repaired, progress.keys_compared > 0) == (0, True)
    assert right.trees.statistics().corrected > 0
    assert left.roots() == right.roots() == correct_roots
    assert DirectExchange(left, right).run().keys_compared == 0


def test_no_more_large_values_are_read_than_fit_in_a_packet() -> None:
    first, second = Side(1), Side(2)
    payload = b"v" * (messages.PAGE_BYTES_MAX // 4)
    first.fill(range(20), payload)
    read_key, read, sums = first.local_replica.read_key, [0], []
    first.local_replica.read_key = lambda key: (read.append(len((held := read_key(key)).full)), held)[1]  # type: ignore
    exchange = DirectExchange(first, second)

    def count(reply: bytes) -> bytes:
        sums.append(sum(read))
        read.clear()
        return reply

    exchange.distort = count
    exchange.run()
    assert second.contents() == first.contents()
    # The values being compared, plus the previously compared ones that are being pushed.
    assert max(sums) <= 2.5 * messages.PAGE_BYTES_MAX


def test_listing_is_paginated() -> None:
    side = Side(1, partition_bits=0)
    side.fill(range(2000))
    after, seen = b"", []
    while True:
        payload = side.answers.answer(
            decode_exchange_request(encode(Keys(3, packed_uint32(*range(1024)), after)))
        )
        listing = msgspec.msgpack.decode(payload, type=messages.Listing)
        found = messages.split(listing.digests, 16)
        assert len(found) <= messages.PAGE_KEYS_MAX
        seen += found
        if not listing.last:
            break
        after = listing.last
    assert seen == sorted(side.contents())
