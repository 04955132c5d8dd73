"""The start page: the dashboard for browsers, and working example commands for terminals."""

from __future__ import annotations

import re

from sadik.api.http import page
from tests.api.http_harness import Harness, run


def test_browser_gets_the_dashboard_without_data_or_secret() -> None:
    """The dashboard's script fetches the data and asks for the secret. Only files of the package run, and
    nothing is loaded from other origins."""

    async def test(http: Harness) -> None:
        http.coordinator.facts = {"node_id": "n1-of-somebody"}
        browser = {"Accept": "text/html,*/*;q=0.8"}
        answer = await http.request("GET", "/", browser)
        assert answer.headers["content-type"] == "text/html; charset=utf-8"
        assert answer.headers["vary"] == "Accept"
        assert b"somebody" not in answer.body
        links = re.findall(rb'(?:src|href)="(dashboard/[^"]+)"', answer.body)
        assert len(links) >= 3
        # Every script that another script imports is served, too.
        pending, seen = [link.decode() for link in links], set()
        while pending:
            name = pending.pop()
            if name in seen:
                continue
            seen.add(name)
            file = await http.request("GET", f"/{name}")
            assert file.status == 200
            for header in ("content-security-policy", "x-content-type-options", "cache-control"):
                assert file.headers[header] == answer.headers[header]
            assert b"http://" not in file.body.replace(b"http://www.w3.org/", b"")
            assert b"https://" not in file.body
            pending += [
                f"dashboard/{imported.decode()}" for imported in re.findall(rb'from "\./([^"]+)"', file.body)
            ]
            again = await http.request("GET", f"/{name}", {"If-None-Match": file.headers["etag"]})
            assert (again.status, again.body) == (304, b"")
        assert {f"dashboard/{name}" for name in page.FILES} == seen | {"dashboard/index.html"}
        assert "unsafe" not in answer.headers["content-security-policy"]
        assert "default-src 'none'" in answer.headers["content-security-policy"]
        assert not re.search(rb"<style|\sstyle=|\son\w+=|<script(?! type=\"module\" src=)", answer.body)
        for path in ("/v1/overview", "/v1/status", "/metrics"):
            assert (await http.request("GET", path, browser)).status == 401
        assert (await http.request("GET", "/", {"Accept": "*/*"})).status == 401

    run(test, secret=b"0123456789abcdef")


def test_terminal_gets_text_with_commands_that_work() -> None:
    """``curl`` without a path is many people's first request to a node."""

    async def test(http: Harness) -> None:
        http.coordinator.facts = {"node_id": "a\x1b[2Jb"}
        text = await http.request("GET", "/", {"Accept": "*/*"})
        assert text.headers["content-type"] == "text/plain; charset=utf-8"
        assert text.headers["vary"] == "Accept"
        lines = text.body.decode().splitlines()
        assert "  curl -i http://localhost/v1/kv/demo/greeting" in lines
        assert "node_id: a?[2Jb" in lines
        for path in (line.strip() for line in lines if line.startswith("  /")):
            assert (await http.request("GET", path)).status == 200
        bad_host = await http.request("GET", "/", {"Host": "a;rm -rf"})
        assert b"rm -rf" not in bad_host.body

    run(test)
