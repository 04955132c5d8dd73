"""Applications, commands, MONITOR logs and faults as arguments of ``sadik study compare``."""

from __future__ import annotations

import pytest

from sadik.errors import InvalidRequest
from sadik.study import Options, compare
from sadik.study.monitor_logs import read_monitor_log

LOG = r"""OK
1700000000.000001 [0 127.0.0.1:50001] "MULTI"
1700000000.000002 [0 127.0.0.1:50001] "incr" "a"
1700000000.000003 [0 [::1]:50002] "hget" "h" "caf\xc3\xa9 \"x\""
1700000000.000004 [0 127.0.0.1:50001] "expire" "a" "9"
1700000000.000005 [0 127.0.0.1:50001] "EXEC"
1700000000.000006 [0 127.0.0.1:50001] "evalsha" "0123" "1" "q"
1700000000.000007 [0 lua] "rpush" "q" "job"
1700000000.000008 [0 lua] "llen" "q"
1700000000.000009 [0 127.0.0.1:50001] "blpop" "q" "0"
1700000000.000010 [0 127.0.0.1:50001] "flushall"
1700000000.000011 [0 127.0.0.1:50001] "set" "cut
"""


def run_comparison(*vary):
    return compare.run(Options(repetitions=1, vary=("per_s=60", "clients=6", *vary)))


@pytest.mark.deep
def test_siblings_keep_the_writes_that_lww_loses_in_a_network_partition():
    table = run_comparison("workload=carts", "nodes=6", "keys=10", "fault=split:3@1-9", "lww=false,true")
    (kept, lost), (siblings, none) = table.column("lost"), table.column("siblings")
    assert (kept, none) == (0, 0)
    assert 0.1 < lost < 0.6
    assert siblings > 0


@pytest.mark.deep
@pytest.mark.parametrize("workload", ["counters", "queues", "locks"])
def test_duplicates_occur_only_in_a_partitioned_eventually_consistent_bucket(workload):
    words = "nodes=4", "keys=10", "seconds=20", "bucket=plain,exact", "fault=none,split:2"
    table = run_comparison(f"workload={workload}", *words)
    assert [share > 0 for share in table.column("doubled")] == [False, True, False, False]
    assert table.select(fault="none").column("failed") == [0, 0]
    assert not any(table.select(fault="none").column("lost"))


@pytest.mark.deep
@pytest.mark.parametrize("fault", ["kill:3", "freeze:3@1-8", "stop:3@1-3+kill@6"])
def test_a_sloppy_quorum_fails_less(fault):
    sloppy, strict = run_comparison("nodes=8", f"fault={fault}", "pw=0,2").column("failed")
    assert sloppy < strict


def test_any_command_is_measured():
    table = run_comparison(
        "sites=3", "far_ms=100", "seconds=1", "workload=INCR,SADD __key__ __data__; SCARD __key__"
    )
    assert all(100 < time_ms < 500 for time_ms in table.column("write_mean_ms"))
    assert [time_ms is None for time_ms in table.column("read_mean_ms")] == [True, False]
    assert (table.column("failed"), table.column("stale")) == ([0, 0], [None, None])


@pytest.mark.deep
@pytest.mark.parametrize("words", ["hash=blake3,sha256", "engine=log,lmdb", "bucket=together,anywhere"])
def test_hash_engine_and_bucket_can_be_varied(words):
    assert set(run_comparison("workload=counters", "seconds=1", words).column("lost")) == {0}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_monitor_log_keeps_transactions_and_reports_skipped_lines(tmp_path, encoding):
    (path := tmp_path / "Log.txt").write_text(LOG, encoding, newline="\r\n")
    assert read_monitor_log(str(path)).requests == [
        (b"a", [[b"INCR", b"a"], [b"EXPIRE", b"a", b"9"]]),
        (b"h", [[b"HGET", b"h", 'café "x"'.encode()]]),
        (b"q", [[b"RPUSH", b"q", b"job"], [b"LLEN", b"q"]]),
    ]
    table = run_comparison(f"workload=monitor:{path}", "seconds=0.3")
    assert table.column("failed") == [0]
    assert [note.split("line ")[-1][:2] for note in table.notes] == ["10", "11", "12"]


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        ("far_ms=2,200", "no effect with one site"),
        ("workload=locks|value_bytes=1,2", "no effect on the workload"),
        ("workload=cart", "carts, counters"),
        ("workload=SADD", "all its arguments"),
        ("workload=SET __key__ 1 EX soon", "not an integer"),
        ("workload=monitor:missing.txt", "cannot read"),
        ("fault=none,flood", "crash, stop, pause"),
        ("fault=none,kill:3", "less than nodes=3"),
        ("fault=none,cut", "sites=1"),
        ("fault=none,split@5-65", "start < end <= 10 s"),
        ("fault=none,kill+freeze", "overlapping faults"),
        ("distribution=zipf,normal", "zipf, uniform"),
        ("hash=blake3,md5", "md5"),
        ("engine=log,memory", "supports only the log engine"),
    ],
)
def test_invalid_settings_are_refused_with_the_cause(words, cause):
    with pytest.raises(InvalidRequest, match=cause):
        run_comparison(*words.split("|"))


def test_hash_tags_work_as_on_real_nodes_and_failures_name_their_cause():
    tagged = "SADD {__key__}a 1; SMOVE {__key__}a {__key__}b 1; LMOVE {__key__}c {__key__}d LEFT LEFT"
    table = run_comparison("nodes=6", "seconds=0.3", f"workload={tagged},LMOVE __key__c __key__d LEFT LEFT")
    assert [share > 0 for share in table.column("failed")] == [False, True]
    (note,) = table.notes[1:]
    assert note.count("CROSSSLOT") == 1
    assert "CROSSSLOT" in table._repr_html_()


def test_locks_report_no_lost_writes_because_none_are_audited():
    assert run_comparison("workload=locks", "seconds=0.2").column("lost_writes") == [None]
