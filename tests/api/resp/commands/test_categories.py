"""Commands have the ACL categories of Redis, to which clients' access rules refer."""

from __future__ import annotations

from sadik.api.resp.commands.categories import CATEGORIES, categories
from sadik.api.resp.commands.introspection import with_subcommands
from sadik.api.resp.commands.table import COMMANDS
from tests.api.resp_harness import Redis, decode
from tests.api.typed_replies import needs_redis


@needs_redis
def test_each_command_has_the_categories_of_redis(redis: Redis) -> None:
    assert [name.encode() for name in CATEGORIES] == decode(redis("ACL", "CAT"))
    rows = {row.name.encode(): row for row in with_subcommands(COMMANDS)}
    compared = 0
    for name, info in zip(rows, decode(redis("COMMAND", "INFO", *rows)), strict=True):
        if info is not None:
            assert sorted(categories(rows[name])) == sorted(category.decode() for category in info[6]), name
            compared += 1
    assert compared > 150


def test_commands_that_redis_7_0_lacks_have_categories() -> None:
    names = (b"delex", b"hgetdel", b"sadik.get")
    assert [categories(COMMANDS[name]) for name in names] == [
        ["@write", "@string", "@fast"],
        ["@write", "@hash", "@fast"],
        ["@read", "@fast"],
    ]
