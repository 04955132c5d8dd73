"""Durability of the cluster's system values and of the data directory's files."""

from __future__ import annotations

from unittest.mock import Mock, call, create_autospec

import pytest

from sadik.members.persistence import ALIVE, LAYOUT, STAGED
from sadik.node.cluster_state import ClusterState
from sadik.node.directory import DataDirectory
from sadik.node.identity import FROM_BACKUP
from sadik.node.maintenance import Compaction
from sadik.storage.memory_engine import MemoryEngine
from sadik.storage.service import SyncService
from tests.clocks import HandClock
from tests.network import run

NEW_YEAR_2025_MS = 1_735_689_600_000


@pytest.mark.parametrize(("now_ms", "names"), [(0, {LAYOUT}), (NEW_YEAR_2025_MS, {LAYOUT, ALIVE})])
def test_the_time_of_a_clock_that_was_never_set_is_not_stored(now_ms, names):
    parts = MemoryEngine(), None, HandClock(now_ms)
    for name in (ALIVE, LAYOUT):
        ClusterState(*parts).save(name, b"1")
    assert set(ClusterState(*parts).stored) == names


@pytest.mark.parametrize("name", [LAYOUT, STAGED])
def test_only_layouts_are_synced_at_once(name):
    engine, sync = Mock(wraps=MemoryEngine()), create_autospec(SyncService, instance=True)
    engine.system_put.side_effect = [7, 8]
    state = ClusterState(engine, sync, HandClock())
    state.is_started = True
    state.save(name, b"1")
    state.save("other", b"1")
    run(state.sync_layout())
    assert sync.mock_calls == [call.sync_soon(), call.on_disk(7)]


@pytest.mark.parametrize("wants_sync", [False, True])
def test_compaction_continues_after_the_sync_of_its_output(wants_sync):
    sync = Mock()
    engine, admission = Mock(maintain=lambda size: False, wants_sync=wants_sync), Mock()
    admission.clock.monotonic_ns.return_value = 0
    assert Compaction(engine, sync, admission, 0, 1 << 20).step() == wants_sync
    assert sync.sync_soon.called == wants_sync


def test_the_removal_of_the_backup_mark_is_synced():
    files = Mock()
    DataDirectory("/data", files, Mock(), None, None, None).remove_backup_mark()
    assert files.mock_calls == [call.remove(f"/data/{FROM_BACKUP}"), call.sync_directory("/data")]


def test_a_directory_is_unlocked_last_even_if_an_engine_fails():
    parts = Mock()
    parts.hints.close.side_effect = OSError("no space")
    with pytest.raises(OSError, match="no space"):
        DataDirectory("/data", None, parts.lock, None, parts.data, parts.hints).close()
    assert parts.mock_calls == [call.hints.close(), call.data.close(), call.lock.release()]
