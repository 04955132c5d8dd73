"""``repair``: each repair mechanism brings a node up to date, and hints do so at once."""

from __future__ import annotations

import pytest

from sadik.study import Options, repair


@pytest.mark.torture
def test_hints_bring_a_node_up_to_date_at_once_and_other_mechanisms_take_longer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(repair, "READS_PER_S", 50)
    table = repair.run(Options(effort=0.15, repetitions=1))
    seconds = dict(zip(table.column("way"), table.column("seconds"), strict=True))
    assert set(table.column("left_behind")) == {0}
    assert seconds["hints"] < 1 < min(seconds["reads"], seconds["exchange"], seconds["empty disk"])
    assert seconds["all"] < 1
    sent = dict(zip(table.column("way"), table.column("sent_part"), strict=True))
    assert 0.9 < sent["hints"] < 1.5


def test_anti_entropy_has_a_different_phase_in_each_repetition(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(repair, "WAYS", {"exchange": repair.WAYS["exchange"]})
    table = repair.run(Options(effort=0.03, repetitions=2))
    (least,), (most,) = table.column("seconds_min"), table.column("seconds_max")
    assert 0 < least < most < 65
