"""SADIK.BUCKET shows and changes the properties of a connection's bucket."""

from __future__ import annotations

import json
import logging

from sadik.api.audit import LOGGER
from tests.features.consistent.harness import call
from tests.node.cluster import Cluster, run


def test_properties_change_one_by_one(caplog):
    async def scenario():
        async with Cluster(3, has_limits=True) as cluster:

            async def bucket(*words, name="n1"):
                reply = await call(cluster, name, "SADIK.BUCKET", *words)
                return json.loads(reply.split(b"\r\n")[1]) if reply.startswith(b"$") else reply

            before = await bucket("GET")
            changed = before | {"ttl_ms": 1000, "bytes_max": 1 << 20}
            assert await bucket("SET", '{"ttl_ms": "1s", "bytes_max": "1MiB"}') == changed
            assert await bucket("SET", "{}".ljust(1 << 16)) == changed
            for changes, start in (
                ("[", b"-ERR invalid bucket properties"),
                ('{"exact": true}', b"-ERR invalid bucket properties"),
                ('{"consistent": true, "r": 1}', b"-ERR r cannot be combined with consistent"),
                ("{}".ljust((1 << 16) + 1), b"-LIMIT bucket properties must be at most"),
            ):
                assert (await bucket("SET", changes)).startswith(start)
            strong = changed | {"consistent": True, "slots": True}
            assert await bucket("SET", '{"consistent": true}') == await bucket("GET", name="n3") == strong
            assert b'"consistent":true' in await call(cluster, "n2", "SADIK.LAYOUT")

    with caplog.at_level(logging.INFO, LOGGER):
        run(scenario())
    assert [record.facts["change"] for record in caplog.records if record.name == LOGGER] == [
        "SADIK.BUCKET SET"
    ] * 3
