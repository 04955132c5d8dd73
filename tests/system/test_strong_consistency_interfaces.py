"""A strongly consistent bucket on real nodes, through the CLI, the Python client and the dashboard."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from sadik.cli.main import main
from sadik.client import SyncClient
from sadik.errors import ConditionFailed, InvalidRequest
from tests.system import browser
from tests.system.browser import Browser
from tests.system.cluster_harness import Cluster, wait_until
from tests.system.dashboard import FAINT, address, click, wait_for_text

pytestmark = [pytest.mark.deep, pytest.mark.timeout(300)]


def sadik(node, *arguments):
    return main(["--node", f"{node.host}:{node.http_port}", *arguments])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """The first node has two processes. The last test stops the other nodes."""
    with Cluster(tmp_path_factory.mktemp("exact"), 3, options=("--partitions", "16")) as formed:
        formed[0].options += ["--processes", "2"]
        formed.start()
        formed.join(formed.nodes[1:])
        assert sadik(formed[1], "bucket", "set", "stock", "--consistent") == 0
        yield formed


def client_of(cluster, bucket="stock"):
    return SyncClient([f"{node.host}:{node.resp_port}" for node in cluster.nodes], bucket=bucket)


def test_concurrent_updates_from_several_threads_are_all_applied(cluster):
    with client_of(cluster) as client:

        def count(_):
            session, thread = client.session(), threading.current_thread()

            def add(old):
                assert threading.current_thread() is thread
                return str(int(old or 0) + int(client.get("step").value))

            return [int(session.update("count", add, timeout_ms=60_000)) for _ in range(10)]

        client.put("step", "1", only="new")
        with ThreadPoolExecutor(4) as threads:
            numbers = [number for thread_results in threads.map(count, range(4)) for number in thread_results]
        assert sorted(numbers) == list(range(1, 41))
        assert client.get("count").value == b"40"
        assert client.session().update("count", lambda old: None) is None
        with pytest.raises(ConditionFailed):
            client.put("count", "41", only="unchanged")
        assert client.get("count").value is None
        assert client.statistics().stale == 0
    with (
        client_of(cluster, "0") as client,
        pytest.raises(InvalidRequest, match="requires a strongly consistent bucket"),
    ):
        client.update("plain", lambda old: "2")


def test_client_makes_its_bucket_strongly_consistent(cluster):
    with client_of(cluster, "names") as client:
        assert "consistent" not in client.properties()
        with pytest.raises(InvalidRequest, match="w cannot be combined with consistent"):
            client.set_properties(consistent=True, w=3)
        with pytest.raises(InvalidRequest, match="must be JSON-serializable"):
            client.set_properties(n=object())
        assert client.set_properties(consistent=True) == cluster[2].document("GET", "/v1/buckets/names")
        assert client.update("ann", lambda old: "taken") == b"taken"


@pytest.mark.skipif(browser.program() is None, reason="no Chromium is installed")
def test_dashboard_and_doctor_show_the_loss_of_a_majority(cluster, tmp_path, capsys):
    first = cluster[0]
    first.request("PUT", "/v1/kv/stock/apples", body=b"5")

    def partitions_with_leader():
        nodes = first.document("GET", "/v1/overview")["nodes"]
        return sum(node["report"]["exact"]["owned"] for node in nodes if node["report"])

    count = len(first.document("GET", "/v1/buckets")["buckets"])
    wait_until(lambda: partitions_with_leader() == 16 * count, 30, "each partition has one leader")
    with Browser(tmp_path) as page:
        page.size(1280, 900)
        page.open(address(first))
        wait_for_text(page, "stock has a majority in every partition.", ".health")
        page.open(address(first, "#/keys/stock"))
        wait_for_text(page, "The bucket is strongly consistent")
        page.open(address(first, "#/keys/stock/apples"))
        wait_for_text(page, "is the partition's leader, with ballot")
        assert page.text(".versions").count("sound") == 3
        click(page, "Edit")
        first.request("PUT", "/v1/kv/stock/apples", body=b"4")
        click(page, "Write")
        wait_for_text(page, "the value has changed; nothing was done")
        assert first.request("GET", "/v1/kv/stock/apples")[2] == b"4"
        page.call("Page.reload")
        page.wait("document.querySelector('pre')?.innerText === '4'")
        click(page, "Edit")
        click(page, "Write")
        wait_for_text(page, "Saved. The key has one value.")

        cluster[1].kill()
        cluster[2].kill()
        page.open(address(first, "#/"))
        wait_for_text(page, "stock has no majority in 16 of 16 partitions.", ".health")
        message = "no majority in partitions 0, 1, 2, 3, 4, 5, 6, 7 and 8 more"
        wait_for_text(page, message, ".verdict")
        assert page.run(FAINT) == []
        # Load the page from scratch, because a reload could run before the URL has changed.
        page.open("about:blank")
        page.open(address(first, "#/keys/stock/apples"))
        wait_for_text(page, "The partition has no leader.")
        ranges = "import('./dashboard/strong.js').then((it) => JSON.stringify(it.strongBuckets(%s, 16)))"
        assert "1, 4–6 and 9" in page.run(ranges % "[{bucket: 'b', without_majority: [1, 4, 5, 6, 9]}]")
        assert [
            complaint
            for complaint in page.complaints
            if "status of 412" not in complaint and "of 503" not in complaint
        ] == []
    capsys.readouterr()
    assert sadik(first, "doctor") == 1
    assert message in " ".join(capsys.readouterr().out.split())
