"""COMMAND describes the whole command table."""

from __future__ import annotations

import pytest

from sadik.api.resp.commands import table
from tests.api.resp_harness import Harness, decode


@pytest.mark.parametrize("protocol", [2, 3])
def test_command_describes_the_whole_table(sadik: Harness, protocol: int) -> None:
    """Ten fields per row; cluster clients read the third to sixth."""
    sadik("HELLO", protocol)
    rows = decode(sadik("COMMAND"))
    assert decode(sadik("COMMAND", "COUNT")) == len(rows) == len(table.COMMANDS)
    assert sorted(decode(sadik("COMMAND", "LIST"))) == sorted(table.COMMANDS)
    assert all(len(row) == 10 for row in rows)
    by_name = {row[0]: row for row in rows}
    assert by_name[b"mset"][1:6] == [-3, [b"write", b"denyoom"], 1, -1, 2]
    names = [b"exists", b"flush", b"kill", b"load", b"show", b"help"]
    assert [row[0] for row in by_name[b"script"][9]] == [b"script|" + name for name in names]
    docs = decode(sadik("COMMAND", "DOCS", "get", "nosuch"))
    names = list(docs) if protocol == 3 else docs[::2]
    assert names == [b"get"]
