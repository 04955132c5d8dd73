"""The payload tables and examples in ``docs/inside/protocol.md`` match the code."""

from __future__ import annotations

import re
from array import array
from dataclasses import replace
from pathlib import Path
from typing import get_args

import msgspec
import pytest

from sadik.api.overview import history
from sadik.api.resp.pubsub.subscriptions import PublishedMessage
from sadik.comms.messages import Kind
from sadik.errors import Overloaded
from sadik.features.access.quotas import UsageMessage
from sadik.features.collections import comparison, quorum_reads
from sadik.features.consistent import messages as exact
from sadik.features.keyspace import messages as requests
from sadik.features.operations import rebalancing as overview
from sadik.features.transactions import calls
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import digest, packets, replica
from sadik.members import bootstrap, gossip, layout, rebalancing_reports, staging, state, voting
from sadik.node.buckets import bucket as facts
from sadik.node.coordinator import quorum_errors
from sadik.node.data.batch_store import NOT_STORED
from sadik.node.data.items import EXCHANGE, HINT, READ_REPAIR, WRITE, encode_items
from sadik.node.keyspace import messages as keyspace
from sadik.node.repair.anti_entropy import messages as messages

TEXT = (Path(__file__).resolve().parents[2] / "docs" / "inside" / "protocol.md").read_text()
CONTROL = TEXT.split("## Control payloads")[1].split("\n## ")[0]
DIGESTS = (b"\xaa" * 16, b"\xbb" * 16)
FINGERPRINTS = (0x1111111111111111, 0x2222222222222222)
NAMES = (digest.address_name(b"0", b"a"), digest.address_name(b"0", b"bc"))
SETS = (b"\0\1\2", b"\3")

CALL_TYPES = {
    Kind.WRITE: (calls.WriteRequest, calls.WriteReply),
    Kind.SCAN: (keyspace.ScanRequest, keyspace.ScanReply),
    Kind.COUNT: (requests.CountRequest, requests.CountReply),
    Kind.EXPLAIN: (requests.ExplainRequest, requests.ExplainReply),
    Kind.TRUNCATE: (requests.TruncateRequest, requests.TruncateReply),
    Kind.PAUSE: (keyspace.PauseRequest, keyspace.PauseReply),
    Kind.NEWS: (comparison.DeltaRequests, comparison.CollectionDeltas),
    Kind.MEMBERS: (quorum_reads.CollectionRequest, quorum_reads.CollectionReply),
    Kind.GOSSIP: (gossip.GossipMessage, gossip.GossipMessage),
    Kind.JOIN: (bootstrap.JoinRequest, bootstrap.JoinAnswer),
    Kind.VOTE: (voting.VoteRequest, voting.VoteAnswer),
}
EXCHANGE_TYPES = {
    messages.Begin: messages.Begun,
    messages.Roots: messages.Flags,
    messages.Nodes: messages.Children,
    messages.Keys: messages.Listing,
    messages.Sets: messages.Items,
}


def fields(struct: type[msgspec.Struct]) -> str:
    assert struct.__struct_config__.array_like
    return ", ".join(struct.__struct_fields__)


def example(title: str) -> bytes:
    """The bytes of one of the document's examples."""
    block = TEXT.split("## Packed examples")[1].split("```")[1]
    found = re.search(rf"^{re.escape(title)}$\n((?:[0-9a-f]+\n)+)", block, re.MULTILINE)
    assert found, title
    return bytes.fromhex(found[1].replace("\n", ""))


@pytest.mark.parametrize("kind", CALL_TYPES, ids=lambda kind: kind.name)
def test_control_payloads_have_the_fields_of_the_document(kind: Kind) -> None:
    """In the documented order, on which an implementation in another language would rely."""
    request, reply = CALL_TYPES[kind]
    answer = "as the request" if reply is request else fields(reply)
    assert f"| {kind.name} | {fields(request)} | {answer} |" in CONTROL


def test_payloads_without_a_struct_on_one_side() -> None:
    assert f"| CALLS | {fields(calls.CallsRequest)} | an array of values |" in CONTROL
    assert f"| MOVES | {fields(overview.RebalancingRequest)} | a map of figures |" in CONTROL
    assert f"| PUBLISH | {fields(PublishedMessage)} | |" in CONTROL
    assert f"| USE | {fields(UsageMessage)} | |" in CONTROL
    assert f"| STEP | {fields(history.HistorySample)} | |" in CONTROL
    assert f"| HISTORY | | {fields(history.HistoryReply)} |" in CONTROL


def test_collection_requests_have_the_fields_of_the_document() -> None:
    assert f"each question is an array of: {fields(comparison.DeltaRequest)}." in CONTROL
    assert f"Each answer is an array of: {fields(comparison.CollectionDelta)}." in CONTROL


def test_exports_have_the_fields_of_the_document() -> None:
    assert f"| members | an array of records: {fields(state.Member)} |" in CONTROL
    assert f"(an array: {fields(layout._StoredLayout)}; in format 2" in CONTROL
    assert (
        fields(layout._StoredMovingLayout)
        == f"{fields(layout._StoredLayout)}, step, before, resized, is_revert"
    )
    assert "while its data moves, also: step, before, resized, is_revert)" in CONTROL
    assert f"| moves | an array of reports: {fields(rebalancing_reports.RebalancingReport)} |" in CONTROL
    assert f"(arrays: {fields(staging.LayoutChange)})" in CONTROL
    assert f"| buckets | an array of: {fields(facts.GossipedBucket)} (" in CONTROL


@pytest.mark.parametrize("message", EXCHANGE_TYPES, ids=lambda message: message.__name__)
def test_anti_entropy_messages_have_the_fields_of_the_document(message: type[msgspec.Struct]) -> None:
    number, answer = message.__struct_config__.tag, fields(EXCHANGE_TYPES[message])
    assert f"| {number} | {message.__name__} | {fields(message)} | {answer} |" in CONTROL
    assert messages.EQUAL == 0
    assert messages.DIFFERENT == 1
    assert messages.UNBUILT == messages.CHANGED == 2
    assert messages.UNREADABLE == 3


@pytest.mark.parametrize("message", get_args(exact.Message), ids=lambda message: message.__name__)
def test_strong_consistency_messages_have_the_fields_of_the_document(message: type[msgspec.Struct]) -> None:
    assert f"| {message.__struct_config__.tag} | {message.__name__} | {fields(message)} |" in CONTROL


def test_layout_marks_match_the_document() -> None:
    """An implementation in another language would route by them too."""
    rows = re.findall(r"^\| ([^|]+) \| 4 × [^|]+?( \+ \d)? \|$", CONTROL, re.MULTILINE)
    first = layout.Layout.founded(layout.LayoutNode(NodeId("n1")), 16)
    copying = replace(first, version=2, step=layout.COPYING, before=first)
    switching = copying.advanced()
    layouts = (copying, copying.reverted(), switching, switching.advanced())
    assert [name for name, _ in rows] == [
        "copying",
        "reverts the layout before it",
        "switching",
        "settled",
    ]
    for version, (_, offset) in zip(layouts, rows, strict=True):
        steps = 4 * 2 + int(offset.removeprefix(" + ") or 0)
        assert version.mark == (steps << 24) + int.from_bytes(version.digest[:3], "big")


def test_version_sets_are_packed_as_in_the_document() -> None:
    assert (WRITE, READ_REPAIR, HINT, EXCHANGE) == (0, 1, 2, 3)
    items = list(zip(DIGESTS, NAMES, SETS, strict=True))
    assert encode_items(items, WRITE) == example("SETS, a write")
    assert encode_items(items[1:], HINT, b"n3") == example("HINTED, of the second key for n3")
    _, _, reasons, owners = packets.decode_sets([example("HINTED, of the second key for n3")])
    assert (reasons, owners) == ([HINT], [b"n3"])
    assert bytes((replica.MERGED, NOT_STORED)) == example("reply, the second one not stored")
    statuses = (replica.MERGED, replica.KNOWN, replica.INVALID, replica.LIMIT, replica.CLOCK, NOT_STORED)
    assert statuses == tuple(range(6))


def batch_of_both_keys(*operations: tuple[int, bytes, int]) -> columns.Batch:
    """A batch of (kind, payload, ttl_ms) for each of the two keys."""
    batch = columns.Batch()
    for name, (kind, payload, ttl_ms) in zip(NAMES, operations, strict=True):
        batch.append(kind, name, payload, ttl_ms)
    batch.digests[:32] = b"".join(DIGESTS)
    batch.link()
    return batch


def test_reads_are_packed_as_in_the_document() -> None:
    batch = batch_of_both_keys((columns.GET, b"", -1), (columns.GET, b"", -1))
    memoryview(batch.before).cast("Q")[:] = array("Q", FINGERPRINTS)
    assert packets.encode_reads(batch, array("i", (0, 1))) == example("READS")
    compared = replica.Compared(
        bytearray((replica.SAME, replica.DIFFERENT)), bytearray(SETS[1]), bytearray(array("q", (0, 0, 1)))
    )
    assert packets.encode_differences(compared, 0, 2) == example("reply, the first one the same")
    assert packets.encode_differences(compared, 0, 1) == b""
    assert (replica.SAME, replica.DIFFERENT, replica.UNREADABLE) == (0, 1, 2)


def test_forwards_are_packed_as_in_the_document() -> None:
    """GET a, and SET bc to xyz with a TTL of a minute."""
    batch = batch_of_both_keys((columns.GET, b"", -1), (columns.SET, b"xyz", 60_000))
    packet = packets.encode_operations(batch, array("i", (0, 1)), 2500, 7)
    assert packet == example("FORWARD, GET and SET, 2500 ms left, layout 7")


def test_answers_are_packed_as_in_the_document() -> None:
    batch = batch_of_both_keys((columns.GET, b"", -1), (columns.SET, b"xyz", 60_000))
    batch.answer(0, columns.OK, b"old")
    batch.answer(1, columns.FAILED)
    failures = quorum_errors.encode_failures({1: Overloaded("full")}, 0, 2)
    packet = packets.encode_answers(batch, 0, 2, failures)
    assert packet == example("reply, a value, and a refusal")
    errors = quorum_errors.decode_failures(
        packets.take_answers(batch, array("i", (0, 1)), packet), NodeId("n2")
    )
    assert isinstance(errors[1], Overloaded)
    statuses = (columns.OK, columns.NOTHING, columns.AGAIN, columns.LIMIT, columns.CLOCK, columns.FAILED)
    assert statuses == tuple(range(6))
