"""The model of a metadata record rejects each invalid history and accepts its valid counterpart."""

from __future__ import annotations

import pytest

from sadik.sim.campaign.metadata_history import MetadataHistory
from tests.sim.campaign.scripted import steps_of, trial_of


def violations(scenario, *, fault_periods=(), **options):
    """Check the read at the end. ``new`` begins an incarnation, and ``other`` sets another field."""
    trial = trial_of(**options)
    trial.fault_periods.spans += map(list, fault_periods)
    history = MetadataHistory(trial, {"field": "default"})
    history.add_initial({"field": "restored"})
    *changes, (kind, read, (shown,)) = steps_of(scenario)
    for verb, call, (value,) in changes:
        history.add(call, {"other" if verb == "other" else "field": value}, begins_incarnation=verb == "new")
    return list(history.violations(read, {"field": shown}, is_final=kind == "final"))


@pytest.mark.parametrize(
    ("scenario", "is_wrong"),
    [
        ("read 10 default", False),
        ("read 10 restored", False),
        ("read 10 a", True),
        ("set 0 a, read 10 a", False),
        ("set 0 a, read 10 default", True),
        ("set 0 a, read 10 restored", True),
        ("set 0-10 a, read 10 default", False),
        ("set? 0 a, read 10 default", False),
        ("set? 0 a, read 10 a", False),
        ("set! 0 a, read 10 a", True),
        ("other 0 a, read 10 default", False),
        ("other 0 a, read 10 a", True),
        ("set 0 a, set 10 b, read 20 a", True),
        ("set 0-10 a, set 10 b, read 20 a", False),
        ("set? 0 a, set 10 b, read 20 a", False),
        ("set 0 a, set 10 b, set 20 a, read 30 a", False),
        ("set 15 a, read 10-15 a", False),
        ("set 16 a, read 10-15 a", True),
        ("set 0 a, set 20 default, read 10 default", True),
        ("set 0 a, new 10 b, read 20 a", True),
        ("new 0 a, set 10 b, read 20 a", True),
        ("new? 0 n, set 5 a, set 20 b, read 30 a", False),
        ("new? 0 n, set 5 a, new 20 b, read 30 a", True),
        ("new 0-20 n, set 5 a, set 20 b, read 30 a", False),
        ("new 0-19 n, set 5 a, set 20 b, read 30 a", True),
        ("set 0-5 a, new? 5 n, set 20 b, read 30 a", False),
        ("set 0-5 a, new? 6 n, set 20 b, read 30 a", True),
    ],
)
def test_read_returns_only_a_change_that_no_acknowledged_change_replaced(scenario, is_wrong):
    assert bool(violations(scenario)) == is_wrong


@pytest.mark.parametrize(
    ("scenario", "fault_periods", "options", "is_wrong"),
    [
        ("set 10 a, read 30 default", (0, 9), {}, True),
        ("set 10 a, read 30 default", (0, 10), {}, False),
        ("set 10 a, read 30 default", (35, 50), {}, False),
        ("set 10 a, read 30 default", (36, 50), {}, True),
        ("set 10 a, final 30 default", (0, 20), {}, True),
        ("set 10 a, final 30 default", (0, 20), {"acts": ["kill"]}, True),
        ("set 10 a, final 30 default", (0, 20), {"acts": ["wipe"]}, False),
        ("set 10 a, final 3000 default", (2015, 2500), {"acts": ["power_cut"]}, False),
        ("set 10 a, final 3000 default", (2016, 2500), {"acts": ["power_cut"]}, True),
        ("set 0 a, set 10 b, final 900 a", (500, 600), {"skew_ms": 100}, True),
        ("set 0 a, set 107 b, final 900 a", (0, 600), {"skew_ms": 100}, False),
        ("set 0 a, set 108 b, final 900 a", (0, 600), {"skew_ms": 100}, True),
        ("new 0 a, set 10 b, final 900 a", (0, 600), {}, False),
        ("new 0 a, new 10 b, final 900 a", (0, 600), {}, True),
        ("new 0 a, set 700 b, final 900 a", (500, 600), {}, True),
        ("new 0 a, set 700 b, final 900 a", (500, 600), {"acts": ["wipe"]}, False),
    ],
)
def test_a_fault_excuses_only_the_changes_that_it_can_delay_or_destroy(
    scenario, fault_periods, options, is_wrong
):
    assert bool(violations(scenario, fault_periods=[fault_periods], **options)) == is_wrong


def test_a_violation_names_its_cause():
    assert violations("read 10 a") == ["n1 has field='a', which no client has set"]
    (text,) = violations("set 0 a, new 10 b, read 20 a")
    assert "although `new`" in text
    assert "has replaced `set`" in text
