"""Plugins (``parts``) are found by their entry points, and each problem of a package is reported."""

from __future__ import annotations

import json

import pytest

from sadik.errors import InvalidRequest
from sadik.parts import INSTALLED, RESOLVERS, name_parts
from tests.installed import installed


def test_plugin_is_found_while_its_package_is_installed(tmp_path):
    with installed(tmp_path, {"sadik.resolvers": {"mine": "json:loads"}}):
        assert "mine" in RESOLVERS.names()
        assert RESOLVERS.load("mine") is json.loads
    assert "mine" not in RESOLVERS.names()


def test_unknown_name_error_lists_the_installed_plugins(tmp_path):
    with (
        installed(tmp_path, {"sadik.resolvers": {"mine": "json:loads"}}),
        pytest.raises(InvalidRequest, match=r"unknown resolver 'mien'; available: .*mine"),
    ):
        RESOLVERS.check("mien")


def test_broken_plugin_error_names_its_package_and_other_plugins_still_load(tmp_path):
    (tmp_path / "broken_part.py").write_text("1 / 0")
    with installed(tmp_path, {"sadik.resolvers": {"bad": "broken_part:one", "good": "json:loads"}}):
        with pytest.raises(
            InvalidRequest, match="cannot load resolver 'bad' from package guest: ZeroDivision"
        ):
            RESOLVERS.load("bad")
        assert RESOLVERS.load("good") is json.loads


def test_two_packages_with_the_same_plugin_name_are_refused(tmp_path):
    with (
        installed(tmp_path / "1", {"sadik.resolvers": {"mine": "json:loads"}}, "one"),
        installed(tmp_path / "2", {"sadik.resolvers": {"mine": "json:dumps"}}, "two"),
        pytest.raises(InvalidRequest, match="the packages one and two each provide a resolver 'mine'"),
    ):
        RESOLVERS.load("mine")


def test_objects_get_the_names_under_which_a_node_finds_them():
    """Data directories store these names, so they must never change."""
    options, parts = name_parts(
        {"engine": json.JSONDecoder, "hash": json.loads, "placement": "tokens", "n": 3}
    )
    assert options == {"engine": "jsondecoder", "hash": "custom", "placement": "tokens", "n": 3}
    assert parts.engines.load("jsondecoder") is json.JSONDecoder
    assert parts.hashes.load("custom") is json.loads
    assert parts.placements == INSTALLED.placements
