"""A log's segments and sync rounds: durable means synced, and a failed write leaves no trace."""

from __future__ import annotations

import errno

import pytest

from sadik.errors import StorageError, StorageFailed, StorageFull
from sadik.kernels import keydir
from sadik.sim.runtime.files import Fault, SimFiles
from sadik.sim.runtime.outside import SeededEntropy
from sadik.storage.log_files import DAMAGES_KEPT, Damage, Log, SegmentWriter
from sadik.storage.segment_file import DATA_START, LOG, segment_name
from tests.clocks import HandClock

PATH = f"/data/{segment_name(1)}"


def log_on(files: SimFiles) -> Log:
    return Log("/data", files=files, clock=HandClock(), entropy=SeededEntropy(0), index=keydir.Keydir(4))


@pytest.fixture
def files() -> SimFiles:
    return SimFiles(directories=["/data"])


@pytest.fixture
def log(files: SimFiles) -> Log:
    return log_on(files)


def write(writer: SegmentWriter, data: bytes) -> None:
    writer.append(data)
    writer.tail += len(data)


def sync(log: Log) -> None:
    run = log.begin_round()
    assert run is not None
    run()
    log.finish_round()


def test_round_covers_what_was_written_before_it_began(log: Log, files: SimFiles) -> None:
    writer = SegmentWriter.create(log, kind=LOG, capacity=1 << 16)
    write(writer, b"before")
    run = log.begin_round()
    assert run is not None
    wanted = log.next_round()
    write(writer, b"behind")
    run()
    log.finish_round()
    assert (writer.synced, log.finished_rounds) == (DATA_START + 6, wanted - 1)
    sync(log)
    assert (writer.synced, log.finished_rounds) == (writer.tail, wanted)
    assert files.durable_content(PATH)[DATA_START:] == b"beforebehind"


def test_no_sync_round_begins_without_new_writes(log: Log) -> None:
    SegmentWriter.create(log, kind=LOG, capacity=1 << 16)
    while (run := log.begin_round()) is not None:
        assert log.begun_rounds < 4
        run()
        log.finish_round()


@pytest.mark.parametrize(
    ("code", "error"), [(errno.ENOSPC, StorageFull), (errno.EDQUOT, StorageFull), (errno.EIO, StorageError)]
)
def test_failed_write_is_truncated(log: Log, files: SimFiles, code: int, error: type[StorageError]) -> None:
    """The next write begins where the failed one did."""
    writer = SegmentWriter.create(log, kind=LOG, capacity=1 << 16)
    write(writer, b"kept")
    files.inject(Fault("write", code, taken=3))
    with pytest.raises(error) as failure:
        writer.append(b"refused")
    assert type(failure.value) is error
    assert files.content(PATH)[DATA_START:] == b"kept"
    write(writer, b", too")
    assert files.content(PATH)[DATA_START:] == b"kept, too"


def test_write_whose_rollback_fails_may_be_applied(log: Log, files: SimFiles) -> None:
    writer = SegmentWriter.create(log, kind=LOG, capacity=1 << 16)
    files.inject(Fault("write", errno.EIO, taken=3))
    files.inject(Fault("truncate", errno.EIO))
    with pytest.raises(StorageFailed, match="the roll-back failed") as failure:
        writer.append(b"refused")
    assert failure.value.maybe_applied


def test_failed_segment_creation_leaves_no_file_and_consumes_its_number(log: Log, files: SimFiles) -> None:
    """A file of that number may reappear after a crash, and must not be confused with a later segment."""
    files.inject(Fault("write", errno.ENOSPC))
    with pytest.raises(StorageFull, match="no space for a new segment"):
        SegmentWriter.create(log, kind=LOG, capacity=1 << 16)
    assert files.names("/data") == []
    assert SegmentWriter.create(log, kind=LOG, capacity=1 << 16).segment.number == 2


def test_segment_is_sealed_once_its_footer_is_durable(log: Log) -> None:
    writer = SegmentWriter.create(log, kind=LOG, capacity=1 << 16)
    write(writer, b"record")
    log.seal(writer)
    assert not writer.is_footer_done
    sync(log)
    log.finish_sealing()
    assert (writer.is_footer_done, writer.segment.sealed) == (True, False)
    sync(log)
    log.finish_sealing()
    assert writer.segment.sealed
    assert log.writers == log.sealing == []


def test_all_damage_is_counted_but_few_reports_are_kept_and_logged(
    log: Log, caplog: pytest.LogCaptureFixture
) -> None:
    """A corrupt disk must fill neither memory nor the log file."""
    for offset in range(DAMAGES_KEPT + 5):
        log.damage(Damage(3, offset, 2, "a record failed its checksum when it was read"))
    assert (log.losses, log.corrupt_records, log.corrupt_bytes) == (1005, 1005, 2010)
    assert len(log.damages) == DAMAGES_KEPT
    assert caplog.messages == [f"/data/{segment_name(3)}: a record failed its checksum when it was read"]
