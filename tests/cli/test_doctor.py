"""``sadik doctor`` on real servers."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from sadik.cli.transfer.redis import doctor
from sadik.config import SETTINGS
from tests.rdb.samples import VERSIONS, server


def url_of(call) -> str:
    return f"redis://127.0.0.1:{call('CONFIG', 'GET', 'port')[1].decode()}"


def verdicts(result) -> dict[str, str]:
    return {
        name: finding["verdict"]
        for finding in json.loads(result.out)["findings"]
        for name in finding["names"]
    }


@pytest.mark.deep
@pytest.mark.parametrize("version", VERSIONS)
def test_findings_reflect_how_the_server_is_used(sadik, tmp_path, version):
    with server(version, tmp_path, "--databases", "32", "--maxclients", "100") as call:
        url = url_of(call)
        call("HSET", "h", "a", 1)
        call("BGREWRITEAOF")
        for _ in range(2):
            result = sadik("doctor", "--redis", url, "--json")
            assert (result.code, verdicts(result)) == (
                0,
                {"BGREWRITEAOF": "operations", "maxclients 100": "different"},
            )
        call("SWAPDB", 0, 20)
        call("EVAL", "return 1", 0)
        call("CONFIG", "SET", "maxmemory-policy", "volatile-ttl")
        call("CONFIG", "SET", "hz", 50)
        result = sadik("--json", "doctor", "--redis", url)
        assert result.code == 1
        assert verdicts(result) == {
            "BGREWRITEAOF": "operations",
            **dict.fromkeys(["SWAPDB", "database 20"], "missing"),
            **dict.fromkeys(
                ["EVAL", "hz 50", "maxclients 100", "maxmemory-policy volatile-ttl"], "different"
            ),
        }


def test_doctor_works_if_config_get_is_denied(sadik, tmp_path):
    with server("redis-7.0", tmp_path, "--maxmemory-policy", "allkeys-lfu") as call:
        url = url_of(call)
        call("ACL", "SETUSER", "default", "-config")
        result = sadik("doctor", "--redis", url)
    assert (result.code, "rejects CONFIG GET" in result.out, "allkeys-lfu" in result.out) == (0, True, True)


def test_the_advice_names_pages_and_options_that_exist():
    source, root = Path(doctor.__file__).read_text(), Path(__file__).parents[2]
    for page, anchor in re.findall(r"(docs/[\w-]+\.md)#?([\w-]*)", source):
        assert f"# {anchor.replace('-', ' ')}" in (root / page).read_text().lower(), (page, anchor)
    options = {name.replace("-", "_") for name in re.findall(r"--(\w[\w-]*)", source)}
    assert options - {"redis", "json"} <= SETTINGS.keys()


def test_keys_past_a_limit_and_job_queues_are_reported(sadik, tmp_path):
    with server("redis-7.0", tmp_path) as call:
        url = url_of(call)
        call("ZADD", "ranking", 1, "short", 2, "x" * 70_000)
        call("HSET", "bull:mail:meta", "a", 1)
        call("SELECT", 1)
        call("HSET", "bull:{mail}:meta", "a", 1)
        assert sadik("doctor", "--redis", url, "--without-data").code == 0
        result = sadik("doctor", "--redis", url, "--json")
        found = {name: verdict for name, verdict in verdicts(result).items() if "database" in name}
        assert (result.code, found) == (
            1,
            {"key ranking of database 0": "missing", "BullMQ in database 0": "different"},
        )
        call("ACL", "SETUSER", "default", "-dump")
        assert verdicts(sadik("doctor", "--redis", url, "--json"))["keys"] == "unchecked"
