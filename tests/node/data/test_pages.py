"""Pages respect their limits, and together contain each record once."""

from __future__ import annotations

import pytest

from sadik.kernels import batch as columns
from sadik.kernels import replica
from sadik.node.buckets.properties import BucketProperties
from sadik.node.data import pages
from sadik.node.data.items import digest_of_name
from sadik.node.ranges import digest_range
from tests.node.exchange_sides import BASE_TIMESTAMP, BUCKET, Side, address, name_of, single_value

QUARTERS = [digest_range(number, 2) for number in range(4)]
MIB = 1 << 20


@pytest.mark.parametrize(
    ("count", "size", "most"), [(0, 1, 0), (3000, 1, 512), (9, MIB // 2, 2), (3, MIB, 1)]
)
def test_paging_reads_every_record_once(count, size, most):
    side = Side()
    side.fill(range(count), bytes(size))
    read = [pages.read_page(side.engine, QUARTERS, 512, MIB, ())]
    while after := read[-1].last:
        ranges = [(max(after, start), end) for start, end in QUARTERS]
        read.append(pages.read_page(side.engine, ranges, 512, MIB, ()))
    assert max(page.taken for page in read) == most
    assert [item for page in read for item in pages.items_of(page)] == sorted(
        (address(key), name_of(key), side.get(key)) for key in range(count)
    )


def test_empty_ranges_use_up_a_page_unless_they_are_finished():
    engine, (_, end) = Side().engine, QUARTERS[0]
    assert pages.read_page(engine, QUARTERS, 1, MIB, ()).last == end
    assert pages.read_page(engine, [(end, end), *QUARTERS[1:]], 3, MIB, ()).last == b""


def test_records_get_the_digests_of_another_placement():
    side = Side()
    side.buckets.set_properties(BUCKET, BucketProperties(slots=True))
    bucket = side.buckets.get(BUCKET)
    page = pages.placed_in(bucket, pages.page_of([(bytes(16), name_of(key), b"set") for key in range(9)]))
    assert pages.split_digests(page.digests) == [digest_of_name(bucket, name_of(key)) for key in range(9)]
    assert pages.items_of(pages.page_of([])) == []


def test_replacements_are_checked_and_go_to_their_space():
    sets = single_value(1, 5), single_value(1, 50), b"garbage"
    batch = columns.Batch.of_sets([(address(1), name_of(1), stored) for stored in sets], merging=True)
    assert pages.as_replacements(batch, 7, BASE_TIMESTAMP + 10) == BASE_TIMESTAMP + 5
    assert list(batch.status) == [replica.MERGED, replica.CLOCK, replica.INVALID]
    assert memoryview(batch.spaces).cast("I")[0] == 7
