"""Names of nodes and of their processes."""

from __future__ import annotations

import re

from sadik.ids import MEMBER_PATTERN, PROCESSES_MAX, node_of, process_name, process_number


def test_a_process_name_encodes_the_node_and_the_process_number() -> None:
    assert [process_name("a.1", number) for number in (1, 2)] == ["a.1", "a.1~2"]
    for number in range(1, PROCESSES_MAX + 1):
        name = process_name("a.1", number)
        assert (node_of(name), process_number(name)) == ("a.1", number)
        assert re.fullmatch(MEMBER_PATTERN, name)
    assert not re.fullmatch(MEMBER_PATTERN, process_name("a", PROCESSES_MAX + 1))
