"""Restore gives each bucket its backed-up properties, through the JSON documents of the HTTP API."""

from __future__ import annotations

import json

import msgspec
import pytest

from sadik.api.http.protocol.bodies import decode_properties, properties_document
from sadik.cli.backup.restore import half_converted, set_buckets
from sadik.cli.remote import HttpReply, RemoteError
from sadik.ids import NodeId
from sadik.node.buckets.bucket import Conversion, ConversionPhase, spare_of
from sadik.node.buckets.property_documents import with_changes
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.storage.memory_engine import MemoryEngine


class FakeCluster:
    """A fake CLI session and its node, with one bucket."""

    has_keys = False

    def __init__(self, properties: BucketProperties) -> None:
        self.properties = properties
        self.notes: list[str] = []
        self.remote = self

    def get(self, path: str) -> object:
        return {"buckets": ["carts"] * self.has_keys, "step": "settled"}

    def parsed(self, answer: HttpReply) -> object:
        return json.loads(answer.body)

    def ask(
        self,
        method: str,
        path: str,
        *,
        headers: dict[str, str] | None = None,
        body: bytes = b"",
        query: object = None,
        timeout_s: float | None = None,
    ) -> HttpReply:
        if path == "/v1/kv/carts":
            return HttpReply(200, {}, json.dumps({"keys": ["k"] * self.has_keys, "cursor": None}).encode())
        assert path == "/v1/buckets/carts"
        if self.has_keys:
            assert not {"consistent", "slots", "tags", "together"} & json.loads(body or "{}").keys()
        if method in ("PUT", "PATCH"):
            assert headers["Content-Type"] == "application/json"
            given = (
                with_changes(self.properties, json.loads(body))
                if method == "PATCH"
                else decode_properties(body)
            )
            given = msgspec.structs.replace(given, slots=given.slots or self.properties.slots)
            given = msgspec.structs.replace(given, tags=given.tags or msgspec.UNSET)
            if given.n == "elsewhere=1":
                raise RemoteError({"detail": "unknown zone 'elsewhere'"}, 400)
            self.properties = given
        return HttpReply(200, {}, json.dumps(properties_document(self.properties)).encode())

    def note(self, text: str, style: str) -> None:
        self.notes.append(text)


@pytest.mark.parametrize(
    "wanted",
    [
        BucketProperties(n=5, w=2),
        BucketProperties(n="ams=2,fra=1", w="local"),
        BucketProperties(tags=True),
        BucketProperties(r=1, together=True),
        BucketProperties(w=3, slots=True),
        BucketProperties(n=5, slots=True, consistent=True),
        BucketProperties(tags=True, consistent=True),
    ],
)
def test_buckets_get_their_properties_back(wanted: BucketProperties) -> None:
    buckets = BucketRegistry(MemoryEngine())
    buckets.set_properties(b"carts", wanted, 1)
    cluster = FakeCluster(BucketProperties())
    for _ in range(2):
        set_buckets(cluster, buckets)
        assert (cluster.properties, cluster.notes) == (wanted, [])


def test_existing_properties_are_kept_with_a_note() -> None:
    buckets = BucketRegistry(MemoryEngine())
    buckets.set_properties(b"carts", BucketProperties(n=5), 1)
    existing = BucketProperties(n="ams=1,fra=1")
    cluster = FakeCluster(existing)
    set_buckets(cluster, buckets)
    assert cluster.properties == existing
    assert cluster.notes == ["bucket carts keeps its current properties in this cluster"]


def test_properties_that_the_cluster_refuses_are_reported() -> None:
    buckets = BucketRegistry(MemoryEngine())
    buckets.set_properties(b"carts", BucketProperties(n="elsewhere=1"), 1)
    cluster = FakeCluster(BucketProperties())
    set_buckets(cluster, buckets)
    assert cluster.properties == BucketProperties()
    (note,) = cluster.notes
    assert "bucket carts gets the default properties: unknown zone 'elsewhere'" in note


def test_bucket_keeps_the_slots_that_it_has_in_a_new_cluster() -> None:
    buckets = BucketRegistry(MemoryEngine())
    buckets.set_properties(b"carts", BucketProperties(n=5), 1)
    cluster = FakeCluster(BucketProperties(slots=True))
    set_buckets(cluster, buckets)
    assert (cluster.properties, cluster.notes) == (BucketProperties(n=5, slots=True), [])


def test_bucket_with_keys_gets_all_properties_but_slots() -> None:
    buckets = BucketRegistry(MemoryEngine())
    buckets.set_properties(b"carts", BucketProperties(n=5, slots=True), 1)
    cluster = FakeCluster(BucketProperties())
    cluster.has_keys = True
    set_buckets(cluster, buckets)
    assert cluster.properties == BucketProperties(n=5)
    assert [note.partition(":")[0] for note in cluster.notes] == ["bucket carts is restored without slots"]


@pytest.mark.parametrize(
    ("existing", "n", "has_keys", "is_strong", "note"),
    [
        (BucketProperties(n=2), 5, False, True, "keeps its current properties in this cluster"),
        (BucketProperties(), "elsewhere=1", False, True, "keeps the default properties"),
        (BucketProperties(), 5, True, False, "stays eventually consistent"),
    ],
)
def test_bucket_becomes_strongly_consistent_despite_other_properties_unless_it_has_keys(
    existing: BucketProperties, n: int | str, has_keys: bool, is_strong: bool, note: str
) -> None:
    buckets = BucketRegistry(MemoryEngine())
    buckets.set_properties(b"carts", BucketProperties(n=n, consistent=True), 1)
    cluster = FakeCluster(existing)
    cluster.has_keys = has_keys
    set_buckets(cluster, buckets)
    assert (cluster.properties.n, bool(cluster.properties.consistent)) == (existing.n, is_strong)
    assert cluster.notes[-1].startswith(f"bucket carts {note}")


@pytest.mark.parametrize("phase", ConversionPhase)
def test_conversion_interrupted_while_filling_reports_the_spare_bucket(phase: ConversionPhase) -> None:
    buckets = BucketRegistry(MemoryEngine())
    buckets.convert(b"carts", Conversion(1, phase, 0, NodeId("n1"), True, b"{}"))
    named = [gap.split()[-1].encode() for gap in half_converted(buckets)]
    assert named == [spare_of(b"carts")] * (phase == ConversionPhase.FILLING)
