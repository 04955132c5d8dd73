"""``sadik bucket`` shows properties and changes them individually."""

from __future__ import annotations

import pytest

CARTS = {"n": {"ams": 2, "fra": 1}, "r": None, "w": 3, "lww": False, "use": {"bytes": 2048}}


def test_set_sends_only_the_given_properties(sadik, scripted):
    """Other properties stay unchanged. ``default`` and ``none`` reset a property."""
    scripted.on("PATCH", "/v1/buckets/caf%C3%A9%2F1", CARTS)
    for options, wanted in (
        (["--bytes", "1KiB", "--evict"], {"bytes_max": 1024, "evict": True}),
        (["evict=false"], {"evict": False}),
        (["--requests-per-second", "9"], {"requests_per_second": 9}),
        (["-n", "ams=2,fra=1", "-r", "local", "-w", "3"], {"n": {"ams": 2, "fra": 1}, "r": "local", "w": 3}),
        (["-n", "5", "-w", "default", "--pw", "default"], {"n": 5, "w": None, "pw": None}),
        (["--ttl-ms", "1d", "--bytes", "10GiB"], {"ttl_ms": 86_400_000, "bytes_max": 10 << 30}),
        (["--ttl-ms", "none", "--bytes", "none"], {"ttl_ms": None, "bytes_max": None}),
        (["--updates", "anywhere"], {"updates": "anywhere"}),
        (["--consistent"], {"consistent": True}),
        (["together=true", "partition=0", "--no-lww"], {"together": True, "partition": 0, "lww": False}),
        (["consistent=False", "ttl-ms=1d", "w=2"], {"consistent": False, "ttl_ms": 86_400_000, "w": 2}),
        (["n=ams=2,fra=1", "bytes_max=none"], {"n": {"ams": 2, "fra": 1}, "bytes_max": None}),
        (["--updates", "default"], {"updates": None}),
        (["--no-lww", "--tags", "--siblings-max", "3"], {"lww": False, "tags": True, "siblings_max": 3}),
    ):
        result = sadik("bucket", "set", "caf\u00e9/1", *options)
        assert (result.code, result.err) == (0, "")
        assert scripted.asked[-1].json() == wanted
    assert ["n.ams", "2"] in [line.split() for line in result.out.splitlines()]


def test_buckets_are_listed_and_shown(sadik, scripted):
    """Names are printed as --bucket accepts them, with control characters escaped."""
    scripted.on("GET", "/v1/buckets", {"buckets": ["0", "caf%C3%A9%2F1", "%1B%5Bm"]})
    scripted.on("GET", "/v1/buckets/carts", CARTS)
    assert sadik("bucket", "list").out.splitlines() == ["0", "caf\u00e9/1", "\\x1b[m"]
    assert "2.0 KiB" in sadik("bucket", "show", "carts").out


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["set", "carts"], "specify at least one property to change"),
        (
            ["set", "carts", "-n", "three"],
            "must be a number, or one number per site",
        ),
        (["set", "carts", "-n", "0"], "as in ams=2,fra=1, not '0'"),
        (["set", "carts", "-w", "most"], "must be 1 to 16, not 'most', or default"),
        (["set", "carts", "-r", "0"], "must be 1 to 16"),
        (["set", "carts", "--ttl-ms", "soon"], "or none"),
        (
            ["set", "carts", "tgether=true"],
            "'tgether=true': expected PROPERTY=VALUE; available properties: n, r, w",
        ),
        (["set", "carts", "together"], "'together': expected PROPERTY=VALUE"),
        (["set", "carts", "together=maybe"], "'maybe' is not a valid boolean"),
        (["set", "carts", "together="], "together= needs a value"),
        (["set", "together=true"], "specify at least one property to change"),
        (["show", ""], "the bucket name must not be empty"),
    ],
)
def test_invalid_arguments_send_no_request(sadik, scripted, arguments, message):
    result = sadik("bucket", *arguments)
    assert (result.code, message in result.err, scripted.asked) == (2, True, []), result.err
