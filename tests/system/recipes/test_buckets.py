"""The recipes of docs/buckets.md."""

from __future__ import annotations

import pytest

from tests.system.cluster_harness import wait_until
from tests.system.recipes.deployment import MARKS, TIMEOUT_S, deployed
from tests.system.recipes.manual import Section

pytestmark = [*MARKS, pytest.mark.torture]

PROPERTIES = Section("buckets.md", "Properties")
CONVERT = Section("buckets.md", "Convert a bucket")
REMOVE = Section("buckets.md", "Remove a bucket")


def test_a_bucket_is_changed_converted_and_removed(setting):
    with deployed(setting, buckets=("0", "sessions", "carts")) as cluster:
        cluster.follow(PROPERTIES.blocks[0])
        assert "sessions" in cluster.run(PROPERTIES["sadik bucket list"])
        cluster.check()

        convert = f"{CONVERT['sadik bucket set']} carts"
        for change in (
            "tags=true",
            "tags=false slots=true",
            "consistent=true",
            "consistent=false together=true",
        ):
            cluster.run(f"{convert} {change}")
            cluster.check()

        with cluster.application.connect(cluster[0], "carts") as client:
            for number in range(30):
                client.set(f"large:{number}", "x" * 100_000)
        cluster.run("sadik moves --rate-max 64KiB")
        cluster.run(f"{convert} together=false >conversion.log 2>&1 &")
        wait_until(
            lambda: "conversion" in cluster.run(CONVERT["sadik moves"]),
            TIMEOUT_S,
            "a conversion",
            every_s=0.5,
        )
        cluster.run(CONVERT["sadik bucket cancel"], NAME="carts")
        cluster.run("wait $!", 1)
        assert cluster[0].document("GET", "/v1/buckets/carts")["together"]
        cluster.check()

        cluster.follow(REMOVE.blocks[0])
        cluster.application.rounds["sessions"] = 0
        cluster.check()
