"""The readable forms of vector clocks, version sets and frames."""

from __future__ import annotations

from typing import get_args

import pytest

from sadik.causality import VersionSet
from sadik.comms.messages import REPLY, Kind
from sadik.kernels import replica
from sadik.kernels.reference.batch import OF_CLIENTS
from sadik.node.data import items
from sadik.node.data.batch_store import NOT_STORED
from sadik.sim.history import FaultKind
from sadik.sim.records import words
from sadik.sim.records.words import Captions, DisplayNames, fault_words, text

KEY = b"cart"


def names() -> DisplayNames:
    """Node Sx has had two actors, and Sy one."""
    display = DisplayNames()
    display.nodes = {"n1": "Sx", "n2": "Sy"}
    for node, actor in (("n1", 1), ("n2", 2), ("n1", 3)):
        display.meet(node, actor)
    return display


def test_clock_shows_the_number_of_writes_to_its_key_for_each_actor() -> None:
    """The counts do not depend on the timestamps. A dot that is observed late is sorted in among the
    others."""
    display = names()
    for actor, timestamp in ((1, 500), (1, 900), (2, 700), (3, 950)):
        display.mint(KEY, actor, timestamp)
    display.mint(b"other", 1, 100)
    assert display.clock(KEY, [(2, 700), (1, 900), (3, 950)]) == "[Sx':1 Sx:2 Sy:1]"
    display.mint(KEY, 1, 600)
    assert display.clock(KEY, [(1, 900)]) == "[Sx:3]"


def test_siblings_are_shown_with_their_dots() -> None:
    display = names()
    alone = VersionSet().event(actor=1, stamp=5, payload=b"milk")
    both = alone.event(actor=2, stamp=6, payload=b"", deleted=True, covers=())
    assert display.version_set(KEY, alone.encoded) == "[Sx:1] milk"
    assert display.version_set(KEY, both.encoded) == "[Sx:1 Sy:1] milk (Sx:1) | (deleted) (Sy:1)"
    assert display.version_set(KEY, b"") == "nothing"


@pytest.mark.parametrize(
    ("raw", "shown"),
    [(b"", '""'), (b"a\nb", "a\\nb"), (b"\xff", "\\xff"), ("é".encode(), "é"), (b"x" * 50, "x" * 40 + "...")],
)
def test_bytes_become_one_printable_word(raw: bytes, shown: str) -> None:
    assert text(raw) == shown


def test_node_without_a_display_name_keeps_its_own_name() -> None:
    assert names().with_node_names("n1 waits for n3") == "Sx waits for n3"


def test_damaged_frame_is_described_with_its_error() -> None:
    """Captions describe runs with faults, so a damaged frame must not raise."""
    captions = Captions(names())
    assert captions.caption("n1", "n2", Kind.COPY, 1, b"\xc1").startswith("COPY: ")
    assert captions.caption("n1", "n2", Kind.PING, 2, b"") == "PING"
    assert captions.caption("n2", "n1", Kind.PING | REPLY, 2, b"") == "PING reply"


@pytest.mark.parametrize("kind", Kind, ids=lambda kind: kind.name)
def test_each_kind_of_frame_and_its_reply_are_named_for_any_payload(kind: Kind) -> None:
    captions = Captions(names())
    for payload in (b"", b"\x00", b"\x01\x00\x00\x00" * 8, b"\xc1" * 9):
        assert captions.caption("n1", "n2", kind, 1, payload).startswith(kind.name)
        assert captions.caption("n2", "n1", kind | REPLY, 1, payload).startswith(f"{kind.name} reply")


def test_each_operation_status_and_reason_of_a_frame_has_a_name() -> None:
    assert set(words._OPERATIONS) == set(OF_CLIENTS)
    statuses = (replica.MERGED, replica.KNOWN, replica.INVALID, replica.LIMIT, replica.CLOCK, NOT_STORED)
    assert statuses == tuple(range(len(words._STATUSES)))
    assert tuple(range(len(words._REASONS))) == (items.WRITE, items.READ_REPAIR, items.HINT, items.EXCHANGE)


def test_each_kind_of_fault_has_a_distinct_description_that_names_its_node() -> None:
    kinds = [kind for group in get_args(FaultKind) for kind in get_args(group)]
    descriptions = {fault_words(kind, ["n1"], ["n2"], "5") for kind in kinds}
    assert len(descriptions) == len(kinds) > 10
    assert all("n1" in description for description in descriptions)
