"""What a node has done of late, and no longer ago."""

from __future__ import annotations

from sadik.api.overview.recent import SAMPLES_MAX, CounterSampler
from sadik.metrics.instruments import SECONDS, HistogramChild
from tests.node.cluster import Cluster, run


def test_recorder_forgets_after_a_minute() -> None:
    """Missed quorums of a minute ago are no trouble any more, and a long life costs no memory."""

    async def scenario() -> None:
        async with Cluster(1) as nodes:
            node, seconds = nodes.node("n1"), HistogramChild(SECONDS)
            recorder = CounterSampler(nodes.lives["n1"].clock, node.instruments, lambda: [seconds])
            assert recorder.recent().history == []
            recorder.start()
            node.instruments.missed.value += 3
            node.instruments.refused.value += 2
            await nodes.pass_s(5)
            assert (recorder.recent().missed, recorder.recent().refused) == (3, 2)
            await nodes.pass_s(2 * SAMPLES_MAX)
            assert (recorder.recent().missed, recorder.recent().refused) == (0, 0)
            assert len(recorder.recent().history) == SAMPLES_MAX
            recorder.stop()

    run(scenario())
