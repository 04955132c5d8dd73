"""A fallback site counts as current only after a round of anti-entropy in which no node went up or down."""

from __future__ import annotations

import pytest

from sadik.env.listeners import Listeners
from sadik.node.keyspace.fallback_site_repair import FallbackSiteRepair
from tests.network import in_virtual_time, pass_ms


class Node:
    """A fake for takeover and anti-entropy. Each round takes a second, and ends as the script says."""

    def __init__(self, script):
        self.site_failover, self.on_change, self.script = self, Listeners(), script
        self.has_run_anti_entropy = True

    def needs_anti_entropy(self):
        return not self.has_run_anti_entropy

    def note_anti_entropy(self):
        self.has_run_anti_entropy = True

    async def compare_with_live(self, timeout_ms):
        await pass_ms(1000)
        if (outcome := self.script.pop(0)) == "change":
            self.on_change()
        return outcome != "failure"


@pytest.mark.parametrize("mishaps", [[], ["failure"] * 3, ["change"] * 2, ["failure", "change"]])
@in_virtual_time
async def test_rounds_are_repeated_until_one_succeeds_without_a_change(mishaps):
    node = Node([*mishaps, "success"] * 2)
    worker = FallbackSiteRepair(node, node)
    worker.start()
    for left in (len(mishaps) + 1, 0):
        await pass_ms(5000)
        node.has_run_anti_entropy = False
        node.on_change()
        await pass_ms(1900 + 1500 * len(mishaps))
        assert not node.has_run_anti_entropy
        await pass_ms(30_000)
        assert (node.has_run_anti_entropy, len(node.script)) == (True, left)
    await worker.stop()
