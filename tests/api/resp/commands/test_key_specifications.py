"""COMMAND finds keys as Redis does, for clients that send a command to the node of its keys."""

from __future__ import annotations

import pytest

from sadik.api.resp.commands.introspection import with_subcommands
from sadik.api.resp.commands.key_specifications import specifications
from sadik.api.resp.commands.table import COMMANDS
from tests.api.resp_harness import Harness, Redis, decode
from tests.api.typed_replies import needs_redis, words

LINES = """
zunionstore dst 2 a b weights 1 2|zinterstore dst 1 a|zdiffstore dst 3 a b c|zunionstore dst 0 a
georadius a 1 2 3 m|georadius a 1 2 3 m store b|georadiusbymember a store 3 m storedist b|spublish a b|lcs a b
zunionstore dst x a|zunionstore dst 5 a b|zunion 2 a b withscores|zintercard 2 a b limit 1|sintercard 2 a b
sintercard 0 a|sintercard 2 a|zmpop 2 a b min|zmpop 1 a|eval x 2 a b c|eval x 0|eval x 0 a|evalsha x 1 a
eval_ro x 1 a|eval x -1 a|eval x 3 a|eval x 1|eval x|eval|sinterstore d a b|sdiffstore d a|bitop and d a b
copy a b db 1|rename a b|renamenx a b|smove a b c|pfmerge a b c|pfmerge a|pfcount a b|zrangestore a b 0 1
mset a 1 b 2|mset a 1 b|get a|get|set a b|set a get|set a b get|set a b ex 1 GET|bitfield a get u8 0
bitfield a get u8 0 set u8 0 1|bitfield_ro a get u8 0|memory usage a samples 3|object encoding a|object help
object foo a|getex a ex 10|getdel a|ping a|nosuch a|config get a|publish a b|mget a b c|touch a b|unlink a b
exists a b|hset a b c|spop a|expire a 1|scan 0|exec|xread count 1 streams a b 0 0|xadd a * f v|blpop a b 0
"""


@needs_redis
@pytest.mark.parametrize("protocol", [2, 3])
def test_getkeys_and_getkeysandflags_match_redis(redis: Redis, sadik: Harness, protocol: int) -> None:
    redis("HELLO", protocol)
    sadik("HELLO", protocol)
    for line in LINES.strip().replace("\n", "|").split("|"):
        for name in (b"GETKEYS", b"GETKEYSANDFLAGS"):
            command = (b"COMMAND", name, *words(line))
            assert sadik(*command) == redis(*command), line


@needs_redis
def test_key_specifications_of_each_command_match_redis(redis: Redis, sadik: Harness) -> None:
    names = [row.name for row in with_subcommands(COMMANDS) if specifications(row) and row.name[:4] != "sort"]
    compared = 0
    redis("HELLO", 2)
    both = zip(*(decode(store("COMMAND", "INFO", *names)) for store in (sadik, redis)), strict=True)
    for own, theirs in both:
        if theirs is not None:
            # Redis adds notes to some specifications.
            assert own[8] == [spec[spec[0] == b"notes" and 2 :] for spec in theirs[8]], own[0]
            compared += 1
    assert compared > 100
