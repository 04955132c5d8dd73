"""WATCH and UNWATCH take effect in their order, also within one pipeline."""

from __future__ import annotations

import pytest

from tests.commands.nodes import BUCKETS, done, serving
from tests.node.cluster import run


@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize(
    ("text", "runs"),
    [
        ("WATCH {t}a;INCR {t}a", False),
        ("INCR {t}a;WATCH {t}a", True),
        ("WATCH {t}a;UNWATCH;INCR {t}a", True),
        ("WATCH {t}a {t}b;UNWATCH;INCR {t}a", True),
        ("WATCH {t}b;UNWATCH;WATCH {t}a;INCR {t}a", False),
        ("WATCH {t}b;UNWATCH;WATCH {t}a;INCR {t}b", True),
        ("WATCH {t}a;WATCH {t}b {t}c;INCR {t}a", False),
        ("WATCH {t}a;INCR {t}a;WATCH {t}a", False),
        ("WATCH {t}a;MULTI;DISCARD;INCR {t}a", True),
    ],
)
def test_exec_sees_the_watches_before_it(bucket, text, runs):
    async def scenario():
        async with serving(3, bucket) as nodes:
            commands = [words.split() for words in f"{text};MULTI;SET {{t}}x 1;EXEC".split(";")]
            for name in nodes.names:
                assert isinstance((await done(nodes.caller(name), commands))[-1], list) == runs, name

    run(scenario())
