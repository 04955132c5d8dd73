"""Connection ids are unique in a cluster, and increase."""

from __future__ import annotations

from sadik.api.resp.client_ids import next_id

NOW_MS = 1_800_000_000_000
MEMBERS = {"n1", "n1~2", "n2"}


def test_single_process_counts_from_one() -> None:
    assert [next_id(last, "n1", {"n1"}, NOW_MS) for last in (0, 1)] == [1, 2]


def test_ids_are_unique_and_increasing_whatever_the_clock_does() -> None:
    all_ids = []
    for member in MEMBERS:
        ids = [0]
        for wall_ms in (0, NOW_MS, NOW_MS, NOW_MS + 1, NOW_MS - 5000):
            ids.append(next_id(ids[-1], member, MEMBERS, wall_ms))
        assert ids == sorted(ids)
        all_ids += ids[1:]
    assert len(set(all_ids)) == len(all_ids)


def test_ids_increase_across_processes_and_fit_in_a_double() -> None:
    in_2093_ms = 3_900_000_000_000
    assert next_id(0, "n2", MEMBERS, NOW_MS) < next_id(0, "n1", MEMBERS, NOW_MS + 1)
    assert next_id(0, "n2", MEMBERS, in_2093_ms) < 2**53
