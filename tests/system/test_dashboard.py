"""The dashboard in a real browser, against real nodes. The browser must log no errors."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.system import browser
from tests.system.browser import Browser
from tests.system.cluster_harness import Cluster, wait_until
from tests.system.dashboard import FAINT, address, click, wait_for_text

pytestmark = [
    pytest.mark.deep,
    pytest.mark.timeout(300),
    pytest.mark.skipif(browser.program() is None, reason="no Chromium is installed"),
]

MARKUP = "<img src=x onerror=\"document.title='caught'\"><b>bold</b>"
SECRET = "correct horse – battery ståple"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster.form(tmp_path_factory.mktemp("cluster"), 3, options=("--partitions", "64")) as formed:
        yield formed


@pytest.fixture(scope="module")
def sites(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Two sites of two nodes. The last test that uses them kills a site."""
    directory = tmp_path_factory.mktemp("sites")
    with Cluster.form(directory, 4, zones=("ams", "fra"), options=("--partitions", "64")) as formed:
        yield formed


@pytest.fixture
def servers() -> Iterator[ExitStack]:
    """Holds the clusters of one test. They stop after the browser, because an open page polls its node."""
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def page(tmp_path: Path, servers: ExitStack) -> Iterator[Browser]:
    """A browser that must log no script errors, Content Security Policy violations or missing resources."""
    directory = tmp_path / "browser"
    directory.mkdir()
    with Browser(directory) as tab:
        tab.size(1280, 900)
        yield tab
        tab.run("0")
        assert tab.complaints == []


def test_any_node_shows_the_whole_cluster_and_names_a_node_that_is_down(
    cluster: Cluster, page: Browser
) -> None:
    """The page begins with the problem, and drops it when the node is back."""
    page.open(address(cluster[1]))
    wait_for_text(page, "The cluster is healthy.")
    assert page.text("#source") == "connected to n2"
    for node in cluster.nodes:
        assert cluster[0].command(b"SET", node.name.encode(), b"x") == b"+OK"
        assert node.name in page.text(".nodes")
    assert "none pending" in page.text(".figures")
    page.wait("Number(document.querySelector('.requests dd').innerText) > 0")
    cluster[2].kill()
    wait_for_text(page, "Node n3 is down.")
    assert page.text("main").startswith("Node n3 is down.")
    assert "2 of 3 nodes are up, and every key has a quorum." in page.text(".verdict")
    assert cluster[0].command(b"SET", b"missed", b"x") == b"+OK"
    wait_for_text(page, "1 hint for n3")
    assert "1 awaiting handoff" in " ".join(page.text(".figures").split())
    wait_for_text(page, "Every key has 2 of its 3 replicas.", ".health")
    assert " ".join(page.text(".blocks").split()) == "n1 all keys n2 all keys n3 down"
    page.run("location.hash = '#/layout'")
    wait_for_text(page, "n3 down", ".layout table")
    assert "n2 up" in page.text(".layout table")
    page.run("location.hash = '#/'")
    cluster[2].start()
    wait_for_text(page, "The cluster is healthy.")
    wait_for_text(page, "1 hint for node n3 is delivered", ".events")
    assert "/v1/" not in page.text(".events")


def test_errors_of_clients_are_shown_with_their_cause(cluster: Cluster, page: Browser) -> None:
    page.open(address(cluster[1]))
    assert cluster[0].pipeline([(b"SET", b"text", b"x"), (b"LPOP", b"text")])[1].startswith(b"-WRONGTYPE")
    wait_for_text(page, "WRONGTYPE", ".errors")
    assert "WRONGTYPE 1 request rejected n1" in " ".join(page.text(".errors").split())
    assert cluster[0].command(b"DEL", b"text") == b":1"


def test_history_survives_a_page_load_and_a_node_restart(cluster: Cluster, page: Browser) -> None:
    """Another node shows the last hour with its events, and the values can be read by keyboard."""
    wait_until(lambda: "down" in json.dumps(cluster[0].document("GET", "/v1/history")["marks"]), 60, "a mark")
    page.open(address(cluster[1]))
    wait_for_text(page, "Last 10 minutes")
    page.wait("document.querySelectorAll('.hour polyline').length > 2")
    wait_for_text(page, "n3 down", ".hour")
    page.run("document.querySelector('.hour input').focus()")
    page.press("ArrowLeft", 37)
    page.wait("document.querySelector('.hour line.cursor')")
    assert "requests per second" in page.run("document.querySelector('.hour input').ariaValueText")


# Mocks an hour with many events and a wide range of latencies, and a total of 1 for each statistic.
CROWDED = """{
  const real = fetch;
  window.fetch = async (path, options) => {
    const found = await (await real(path, options)).json();
    if (found.marks) {
      [found.per_second, found.p50_ms, found.p99_ms] = [9, 0.02, 9000].map((one) => Array(360).fill(one));
      found.marks = [1, 2, 8, 15, 30, 31, 32, 47, 54, 59].map((minute) => (
        { time_ms: found.start_ms + minute * 60000, kind: "down", name: `storage-${minute}` }));
    }
    if (found.total) {
      found.total.siblings = { keys: 1, most: 2 };
      found.total.errors = [{ code: "TIMEOUT", cause: "cluster", count: 1 }];
    }
    return Response.json(found);
  };
}"""

# The pairs of labels and curves that are less than 2 pixels apart.
TOUCHING = """[...document.querySelectorAll(".hour text, .requests .note, .minute")].flatMap((one, at, all) =>
  all.slice(0, at).filter((other) => {
    const [a, b] = [one, other].map((element) => element.getBoundingClientRect());
    const gap = Math.max(a.left - b.right, b.left - a.right, a.top - b.bottom, b.top - a.bottom);
    return a.width && b.width && gap < 2;
  }).map((other) => [one.textContent, other.textContent]))"""


def test_a_crowded_page_keeps_labels_apart_and_uses_singular_forms(cluster: Cluster, page: Browser) -> None:
    page.call("Page.enable")
    page.call("Page.addScriptToEvaluateOnNewDocument", source=CROWDED)
    page.open(address(cluster[0]))
    wait_for_text(page, "storage-1 down", ".hour")
    statistics = " ".join(page.text(".figures").split())
    assert "1 key with 2 values" in statistics
    assert "1 request in the last minute" in statistics
    for width in (1200, 800, 360):
        page.size(width, 800, phone=width == 360)
        page.run("new Promise(requestAnimationFrame)")
        assert page.run(TOUCHING) == [], width
    style = "getComputedStyle(document.querySelector('.hour {}')).{}".format
    for name, curve in (("median", "polyline:has(+ .slow)"), ("slow", "polyline.slow")):
        assert page.run(style(f"tspan.{name}", "fill")) == page.run(style(curve, "stroke"))


def test_siblings_are_shown_as_text_and_resolved_by_keyboard(cluster: Cluster, page: Browser) -> None:
    """Markup in keys and values is escaped, and a concurrent write is not lost."""
    key = f"/v1/kv/0/{''.join(f'%{byte:02X}' for byte in MARKUP.encode())}"
    for value in (b"one", MARKUP.encode()):
        assert cluster[0].request("PUT", key, body=value, headers={"X-Sadik-Meta-by": "ann"})[0] == 204
    page.open(address(cluster[0], "#/keys"))
    wait_for_text(page, MARKUP)
    page.run("document.querySelector('[name=name]').focus()")
    page.type(MARKUP)
    page.press("Enter", 13)
    wait_for_text(page, "2 siblings")
    assert page.run("document.querySelector('main pre').innerText") == MARKUP
    assert page.run("document.querySelectorAll('main img, main b').length") == 0
    assert page.text(".versions").count("stored") == 3
    # Another client writes while the page is open.
    assert cluster[1].request("PUT", key, body=b"late")[0] == 204
    page.run("document.querySelectorAll('.siblings button')[1].focus()")
    page.press("Enter", 13)
    wait_for_text(page, "a concurrent write added a sibling")
    found = cluster[2].request("GET", key, headers={"Accept": "application/json"})[2]
    assert sorted(sibling["value"] for sibling in json.loads(found)["siblings"]) == ["b25l", "bGF0ZQ=="]
    page.run("document.querySelector('textarea').select()")
    page.type("one, and late")
    click(page, "Write merged value")
    wait_for_text(page, "Saved. The key has one value.")
    status, _, body = cluster[2].request("GET", key)
    assert (status, body) == (200, b"one, and late")
    assert page.run("document.title") != "caught"


def test_keys_are_rendered_according_to_their_type(cluster: Cluster, page: Browser) -> None:
    """Counters, collections, numbers, pictures, and keys that are not text."""
    for command in (
        (b"INCRBY", b"hits", b"5"),
        (b"SET", b"number", b"5"),
        (b"HSET", b"ann", b"name", b"<i>Ann</i>"),
        (b"SADD", b"tags", b"\xff\x00"),
        (b"ZADD", b"scores", b"2.5", b"bob"),
        (b"SET", b"\xfe\xff", b"\x89PNG\r\n\x1a\n\x00"),
    ):
        assert not cluster[0].command(*command).startswith(b"-")
    for key, expected in (
        ("hits", ["Counter", "5"]),
        ("number", ["Value", "5"]),
        ("ann", ["Hash of 1 field", "<i>Ann</i>"]),
        ("tags", ["Set of 1 member", "ff 00"]),
        ("scores", ["Sorted set of 1 member", "bob", "2.5"]),
        ("%FE%FF", ["%FE%FF", "89 50 4e 47", "as hexadecimal bytes"]),
        ("nothing", ["No replica has this key.", "The key has no value."]),
    ):
        page.open(address(cluster[0], f"#/keys/0/{key}"))
        for text in expected:
            wait_for_text(page, text)
    # The browser logs the HTTP error statuses, but they are not errors of the page.
    assert all(
        "404" in complaint or "409" in complaint or "406" in complaint for complaint in page.complaints
    )
    page.complaints.clear()


def test_keys_are_found_and_changed(cluster: Cluster, page: Browser) -> None:
    """The page lists keys by prefix, page by page. The highest scores come first."""
    names = [word for number in range(120) for word in (b"shop:%d" % number, b"x")]
    assert cluster[0].command(b"MSET", *names) == b"+OK"
    scores = [word for number in range(30) for word in (b"%d" % number, b"player%d" % number)]
    assert cluster[0].command(b"ZADD", b"best", *scores) == b":30"
    assert cluster[0].command(b"HSET", b"bob", b"city", b"Ulm") == b":1"
    page.open(address(cluster[0], "#/find/0/shop"))
    wait_for_text(page, "Keys with prefix shop")
    found = set()
    for number in range(1, 9):
        rows = "[...document.querySelectorAll('main tbody a')].map((one) => one.innerText)"
        found |= {*page.run(rows)}
        if not page.run(
            "[...document.querySelectorAll('button')].some((one) => one.innerText === 'Next page')"
        ):
            break
        click(page, "Next page")
        wait_for_text(page, f"page {number + 1}")
    assert found == {f"shop:{number}" for number in range(120)}
    page.open(address(cluster[0], "#/keys/0/best"))
    wait_for_text(page, "Sorted set of 30 members")
    assert page.run("document.querySelector('.items tbody tr').innerText").split()[:3] == [
        "1",
        "player29",
        "29",
    ]
    assert "Values" not in page.text(".versions")
    page.open(address(cluster[0], "#/keys/0/bob"))
    wait_for_text(page, "Hash of 1 field")
    click(page, "Edit")
    page.run("document.querySelector('.row [name=value]').select()")
    page.type("Graz")
    page.press("Enter", 13)
    wait_for_text(page, "Saved city.")
    assert cluster[1].command(b"HGET", b"bob", b"city") == b"Graz"
    click(page, "Delete key")
    click(page, "Delete permanently")
    wait_for_text(page, "Key deleted.")
    assert cluster[1].command(b"EXISTS", b"bob") == b":0"
    # The browser logs the 404 of the deleted key, but it is not an error of the page.
    assert all("404" in complaint for complaint in page.complaints)
    page.complaints.clear()


def test_layout_change_is_planned_and_committed_from_the_page(cluster: Cluster, page: Browser) -> None:
    """A fourth node is added, step by step, and has its share at the end."""
    page.open(address(cluster[0], "#/layout"))
    wait_for_text(page, "Nothing is planned.")
    fourth = cluster.add()
    fourth.start()
    page.run("document.querySelector('[name=action]').value = 'join'")
    page.run("document.querySelector('[name=action]').dispatchEvent(new Event('change'))")
    page.wait("document.querySelector('[name=node]')?.value === 'n4'")
    click(page, "Plan")
    wait_for_text(page, "Plan for layout 3")
    assert "48 replicas to move" in page.text(".plan")
    click(page, "Discard plan")
    wait_for_text(page, "Nothing is planned.")
    click(page, "Plan")
    click(page, "Commit layout 3")
    wait_for_text(page, "Layout 3")
    wait_until(lambda: cluster[0].layout()["step"] == "settled", 60, "the data has moved")
    assert [node["partitions"] for node in cluster[0].layout()["nodes"]] == [48] * 4
    wait_for_text(page, "75.0 % of the keys")


def test_tokens_are_planned_and_drawn(page: Browser, tmp_path: Path, servers: ExitStack) -> None:
    two_nodes = servers.enter_context(Cluster.form(tmp_path / "ring", 2, options=("--partitions", "16")))
    two_nodes[0].document(
        "POST", "/v1/layout/stage", {"action": "placement", "placement": "tokens", "vnodes": 5}
    )
    page.open(address(two_nodes[0], "#/layout"))
    wait_for_text(page, "Change the placement to tokens with 5 vnodes")
    wait_for_text(page, "Probability of data loss with 2 dead nodes: 100 %")
    click(page, "Commit layout 3")
    page.wait("document.querySelector('.tokens text')?.textContent === '5 tokens of n1'")
    paths = page.run("[...document.querySelectorAll('.tokens path')].map((one) => one.getAttribute('d'))")
    assert [path.count("M") for path in paths] == [10, 5]
    assert "Site" not in page.text(".legend")


def test_pages_are_readable_in_dark_mode_and_on_a_phone(cluster: Cluster, page: Browser) -> None:
    """All text meets the WCAG AA contrast ratio, and no page scrolls horizontally."""
    for value in (b"one", b"two"):
        assert cluster[0].request("PUT", "/v1/kv/0/contrast", body=value)[0] == 204
    for path, shown in (("#/", "Stale reads"), ("#/keys/0/contrast", "2 siblings"), ("#/layout", "Capacity")):
        page.open(address(cluster[0], path))
        wait_for_text(page, shown)
        for scheme in ("light", "dark"):
            page.prefer(scheme)
            assert page.run(FAINT) == [], f"{path} {scheme}"
        for width in (360, 800, 1280):
            page.size(width, 800, phone=width == 360)
            assert page.run("document.documentElement.scrollWidth") <= width, path


def test_rings_show_sites_and_dead_nodes(sites: Cluster, page: Browser) -> None:
    """Both rings mark a dead node by shape and in words, and drop the marks when it returns."""

    def each(selector: str, value: str) -> list[str]:
        found: list[str] = page.run(f"[...document.querySelectorAll('{selector}')].map((one) => {value})")
        return found

    def legends() -> list[str]:
        return [" ".join(row.split()) for row in each(".legend li", "one.innerText")]

    sites[0].document("POST", "/v1/layout/stage", {"action": "placement", "placement": "tokens", "vnodes": 5})
    page.open(address(sites[0], "#/layout"))
    click(page, "Commit layout 3")
    wait_for_text(page, "track 2")
    wait_until(lambda: sites[0].layout()["step"] == "settled", 60, "the data has moved")
    healthy = ["Site ams n1 n3", "Site fra n2 n4", "Site ams track 1 n1 n3", "Site fra track 2 n2 n4"]
    assert legends() == healthy
    sites[3].kill()
    wait_for_text(page, "n4 down", ".legend")
    assert legends() == [row.replace("n4", "n4 down") for row in healthy]
    for ring, owner in ((".owners", "n4, Site fra, down"), (".tokens", "Site fra")):
        (label,) = each(ring, "one.ariaLabel")
        assert label.endswith("Site ams: n1 and n3. Site fra: n2 and n4. Node n4 is down.")
        assert each(f"{ring} g:has(.down) title", "one.textContent") == [owner]
        assert each(f"{ring} text.error", "one.textContent") == ["1 of 4 nodes down"]
    for group, faded in (("Site fra", ["n1", "n3"]), ("Nodes that are down", ["n1", "n3", "n2"])):
        page.run(f"document.querySelector('[name=highlight]').value = '{group}'")
        page.run("document.querySelector('[name=highlight]').dispatchEvent(new Event('change'))")
        assert each(".owners .faded title", "one.textContent.split(',')[0]") == faded
    sites[3].start()
    page.wait("!document.querySelector('.owners .down, .tokens .down, .faded')")
    assert legends() == healthy


def test_nodes_buckets_and_keys_are_shown_by_site(sites: Cluster, page: Browser) -> None:
    """Nodes are grouped by site, with cross-site RTTs. Buckets and keys show their replicas per site."""
    properties = json.dumps({"n": {"ams": 2, "fra": 1}, "r": "local", "w": "each"}).encode()
    assert sites[0].request("PUT", "/v1/buckets/carts", body=properties)[0] == 200
    assert sites[0].request("PUT", "/v1/kv/carts/ann", body=b"tea")[0] == 204
    page.open(address(sites[0]))
    wait_for_text(page, "RTT to fra", ".nodes")
    rows = page.run("[...document.querySelectorAll('.nodes tbody th')].map((one) => one.innerText)")
    assert [row.split()[0] for row in rows] == ["ams", "n1", "n3", "fra", "n2", "n4"]
    wait_for_text(page, "ams → fra", ".sites")
    assert page.run("document.querySelectorAll('.sites line.well').length") == 2
    page.open(address(sites[0], "#/layout"))
    wait_for_text(page, "first replica outermost")
    assert (
        page.run(
            "[...document.querySelectorAll('.owners path')].filter((one) => one.getTotalLength()).length"
        )
        == 4
    )
    page.open(address(sites[0], "#/keys/carts/"))
    wait_for_text(page, "Each key has replicas in ams (2) and fra (1).")
    wait_for_text(page, "Read quorum: a majority in the local site. Write quorum: a majority in each site.")
    page.open(address(sites[0], "#/keys/carts/ann"))
    wait_for_text(page, "has 3 replicas")
    found = page.run("[...document.querySelectorAll('.versions tr')].map((one) => one.innerText)")
    assert sorted(found[1].split()[1:4]) == ["ams", "ams", "fra"]
    page.open(address(sites[0]))
    for node in (sites[1], sites[3]):
        node.kill()
    wait_for_text(page, "Site fra is unreachable", ".verdict h2")
    wait_for_text(page, "0 of 2 up", ".sites")


def test_content_security_policy_is_enforced(cluster: Cluster, page: Browser) -> None:
    """Even an injected script cannot set innerHTML, add inline styles or fetch from another origin."""
    page.open(address(cluster[0]))
    wait_for_text(page, "Nodes")
    refused = "(() => { try { document.body.innerHTML = '<p>'; return false } catch { return true } })()"
    assert page.run(refused)
    page.run(
        "(() => { const one = document.createElement('style'); one.textContent = 'body { opacity: 0 }';"
        " document.head.append(one) })()"
    )
    assert page.run("getComputedStyle(document.body).opacity") == "1"
    elsewhere = f"fetch('{address(cluster[1])}', {{ mode: 'no-cors' }})"
    assert page.run(f"{elsewhere}.then(() => 'sent', (error) => String(error))") != "sent"
    page.run("0")
    assert len(page.complaints) >= 2
    page.complaints.clear()


def test_login_is_requested_once_and_kept_for_the_tab(
    tmp_path: Path, page: Browser, servers: ExitStack
) -> None:
    """A wrong secret is rejected, a reload needs no new login, and a user is limited by their permissions."""
    secret = tmp_path / "secret"
    secret.write_text(SECRET)
    operator = {"Authorization": f"Basic {base64.b64encode(f':{SECRET}'.encode()).decode()}"}
    single_node = servers.enter_context(
        Cluster(tmp_path / "cluster", 1, options=("--secret-file", str(secret)))
    )
    single_node.start()
    page.open(address(single_node[0]))
    for given, then in (("wrong", "!document.getElementById('secret-refused').hidden"), (SECRET, "true")):
        page.wait("document.getElementById('secret')?.open")
        page.type(given)
        page.press("Enter", 13)
        page.wait(then)
    wait_for_text(page, "The cluster is healthy.")
    page.open("about:blank")
    page.wait("document.URL === 'about:blank'")
    page.open(address(single_node[0]))
    wait_for_text(page, "The cluster is healthy.")
    assert not page.run("document.getElementById('secret').open")
    assert page.run("localStorage.length + document.cookie.length") == 0

    ann = {"action": "add", "name": "ann", "password": "her own password", "read": ["0"]}
    headers = {**operator, "Content-Type": "application/json"}
    assert (
        single_node[0].request("POST", "/v1/users", body=json.dumps(ann).encode(), headers=headers)[0] == 200
    )
    for value in (b"one", b"two"):
        assert single_node[0].request("PUT", "/v1/kv/0/tea", body=value, headers=operator)[0] == 204
    click(page, "Log out")
    page.wait("document.getElementById('secret')?.open && !sessionStorage.length")
    page.run("document.querySelector('[name=user]').focus()")
    page.type("ann")
    page.press("Tab", 9)
    page.type("her own password")
    page.press("Enter", 13)
    wait_for_text(page, "user 'ann' may not read all buckets")
    page.open(address(single_node[0], "#/keys/0/tea"))
    wait_for_text(page, "2 siblings")
    click(page, "Keep this")
    wait_for_text(page, "user 'ann' may not write bucket '0'")
    page.run("0")
    expected = ("401", "403")
    assert [
        complaint for complaint in page.complaints if not any(part in complaint for part in expected)
    ] == []
    page.complaints.clear()


def test_buckets_shows_a_cache_and_the_queues(tmp_path: Path, page: Browser, servers: ExitStack) -> None:
    nodes = servers.enter_context(Cluster.form(tmp_path / "nodes", 3))
    for line in (
        "CONFIG SET maxmemory 1mb maxmemory-policy allkeys-lfu",
        *[f"RPUSH <b>{'jobs' * 30} a b c"] * 2,
        *["XADD events * f v"] * 5,
        "XGROUP CREATE events mailers 0",
        "XREADGROUP GROUP mailers ann COUNT 2 STREAMS events >",
        *["GET missing", "SET there 1", "GET there", "GET there", "XLEN events"],
    ):
        nodes[0].command(*line.encode().split())
    page.open(address(nodes[1], "#/buckets"))
    for text in ("cache, allkeys-lfu", "% of 1", "mailers: lag 3, 2 pending", "<b>jobs", "% of 5"):
        wait_for_text(page, text)
    page.size(360, 700, phone=True)
    assert page.run("document.documentElement.scrollWidth") <= 360
    nodes[0].command(b"DEL", b"events")
    page.wait("!document.body.innerText.includes('mailers')")
