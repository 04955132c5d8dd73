"""The responder of an exchange validates each request, and bounds both the request and its reply."""

from __future__ import annotations

import contextlib
from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.comms.messages import encode
from sadik.errors import ProtocolError, Unavailable
from sadik.node.repair.anti_entropy import messages as messages
from sadik.node.repair.anti_entropy.messages import Keys, Nodes, Roots, Sets, decode_exchange_request
from tests.node.exchange_sides import DirectExchange, Side, mutations, packed_uint32, varied


def test_different_layouts_or_buckets_are_not_compared() -> None:
    """Gossip reconciles them soon. Until then the nodes could disagree on partitions or Ns."""
    for change in ("layout", "facts"):
        left, right = Side(1), Side(2)
        left.fill(range(10))
        setattr(right, change, 8 if change == "layout" else b"others")
        with pytest.raises(Unavailable, match="different"):
            DirectExchange(left, right).run()
        assert not right.contents()


@settings(max_examples=150)
@given(st.data())
def test_garbage_in_a_request_raises_only_protocol_errors(data: st.DataObject) -> None:
    left, right = varied()
    exchange = DirectExchange(left, right)
    exchange.run()
    left, right = varied()
    request = data.draw(st.sampled_from(exchange.requests))
    with contextlib.suppress(ProtocolError):
        right.answers.answer(decode_exchange_request(mutations(request, data)))
    assert right.get(3) is None


@pytest.mark.parametrize(
    "message",
    [
        Roots(7, 0, messages.pack([0], 2), bytes(16)),
        Roots(7, 17, messages.pack([0], 2), bytes(16)),
        Roots(7, 3, b"", b""),
        Roots(7, 3, messages.pack([8], 2), bytes(16)),
        Roots(7, 3, messages.pack([1, 0], 2), bytes(32)),
        Roots(7, 3, messages.pack([0], 2), bytes(17)),
        Roots(7, 3, b"\0", bytes(16)),
        Nodes(3, -1, packed_uint32(0)),
        Nodes(3, 2, packed_uint32(0)),
        Nodes(3, 0, packed_uint32(8)),
        Nodes(3, 0, b""),
        Keys(3, packed_uint32(8 * 1024), b""),
        Keys(3, packed_uint32(1, 1), b""),
        Keys(3, b"", b""),
        Keys(3, packed_uint32(1), bytes(15)),
        Sets(b"", b"", b""),
        Sets(bytes(16), bytes(8), bytes(16)),
        Sets(bytes(15), bytes(8), bytes(8)),
        messages.Same(7, bytes(17), bytes(8)),
    ],
)
def test_out_of_range_or_malformed_request_is_refused(message: messages.ExchangeRequest) -> None:
    with pytest.raises(ProtocolError):
        Side(1).answers.answer(decode_exchange_request(encode(message)))


@pytest.mark.parametrize(
    ("make_request", "limit"),
    [
        (
            lambda count: Roots(7, 3, messages.pack(range(count), 2), bytes(16 * count)),
            messages.PARTITIONS_MAX,
        ),
        (lambda count: Nodes(3, 1, packed_uint32(*range(count))), messages.NODES_MAX),
        (lambda count: Keys(3, packed_uint32(*range(count)), b""), messages.LEAVES_MAX),
        (lambda count: Sets(bytes(16 * count), bytes(8 * count), bytes(8 * count)), messages.SETS_KEYS_MAX),
    ],
    ids=["roots", "nodes", "keys", "sets"],
)
def test_request_size_is_limited(make_request: Callable[[int], messages.ExchangeRequest], limit: int) -> None:
    side = Side(1, partition_bits=10)
    assert side.answers.answer(decode_exchange_request(encode(make_request(limit))))
    with pytest.raises(ProtocolError):
        side.answers.answer(decode_exchange_request(encode(make_request(limit + 1))))
