"""The all-commands benchmark covers every command, and none of its requests is a no-op."""

from __future__ import annotations

import pytest
import redis

from benchmarks.compare.command_examples import (
    COMMON,
    EXAMPLES,
    Requests,
    ask,
    commands_of,
    load_scripts,
    replies_to,
    without_example,
)
from tests.system.apps.conftest import one_node, real_redis

REQUESTS = 12
"""Requests on one key. No collection starts with this many elements, so a pop example must add its own."""


@pytest.fixture(scope="module")
def ours(tmp_path_factory):
    with one_node(tmp_path_factory.mktemp("node")) as port:
        yield port


@pytest.fixture(scope="module")
def theirs(tmp_path_factory):
    with real_redis(tmp_path_factory.mktemp("redis")) as port:
        yield port


def test_every_command_with_keys_has_an_example(ours):
    commands = commands_of(ours)
    assert (commands["GET"], commands["XREAD"], commands["PING"]) == (True, True, False)
    assert without_example(commands) == []
    assert without_example(commands | {"NEW": True}) == ["NEW"]


def test_example_names_are_unique():
    assert len({example.name for example in EXAMPLES}) == len(EXAMPLES)


def replies_of(example, port, prefix, is_redis):
    requests = Requests(example, port, prefix, is_redis=is_redis, keys=1)
    for contents, replies in requests.contents():
        ask(port, contents, replies)
    numbers = requests.draw(REQUESTS)
    if example.before:
        ask(port, requests.encode(example.before, numbers), replies_to(example.before))
    return ask(port, requests.encode(requests.line, numbers), replies_to(requests.line))


@pytest.mark.parametrize("side", ["ours", "theirs"])
def test_no_example_is_a_no_op(request, side):
    port, is_redis, faults = request.getfixturevalue(side), side == "theirs", {}
    commands = commands_of(port)
    load_scripts(port)
    for number, example in enumerate([*EXAMPLES, *COMMON]):
        if not is_redis and example.name not in commands:
            continue
        try:
            replies = replies_of(example, port, f"{number}:", is_redis)
        except redis.ResponseError as error:
            faults[example.line] = error
            continue
        no_op_replies = [None, [], [None], b"", b"none", *([] if example.may_be_zero else [0])]
        if number < len(EXAMPLES) and any(reply in no_op_replies for reply in replies):
            faults[example.line] = replies
    assert faults == {}
