"""Configuration as data: ranges, relations, addresses."""

from __future__ import annotations

import dataclasses
import re

import pytest

from sadik.config import SETTINGS, HttpConfig, LimitsConfig, NodeConfig, RespConfig, StorageConfig, build
from sadik.errors import InvalidRequest
from sadik.settings import Address, Component

MIB = 1 << 20
COMPONENTS = [NodeConfig, *(type(getattr(NodeConfig(), f.name)) for f in dataclasses.fields(NodeConfig))]


def test_defaults_build_and_are_frozen():
    """The defaults are consistent, and cannot be changed while a node is running."""
    config = build({})
    assert config == NodeConfig(resp=RespConfig(cluster=Address("127.0.0.1", 7382), cluster_is_optional=True))
    with pytest.raises(dataclasses.FrozenInstanceError):
        config.resp.connections_max = 5  # type: ignore[misc]


@pytest.mark.parametrize("name", [n for n, option in SETTINGS.items() if type(option.default) is int])
def test_numbers_are_checked_at_both_ends(name):
    """Values just outside the range are rejected with the option's name; a bool is not a number."""
    option = SETTINGS[name]
    owner = NodeConfig if not option.component else type(getattr(NodeConfig(), option.component))
    for wrong in (option.low - 1, option.high + 1, True, "1", 1.0, None):
        with pytest.raises(InvalidRequest, match=rf"^{name} must be "):
            owner(**{option.field: wrong})
    assert option.low <= option.default <= option.high


@pytest.mark.parametrize("component", [c for c in COMPONENTS if issubclass(c, Component)])
def test_every_number_has_a_unit_or_is_a_count(component):
    """An option's name states its unit, so that users do not have to guess it."""
    for option in (o for o in SETTINGS.values() if o.field in component.__dataclass_fields__):
        if option.kind == "bytes":
            assert "bytes" in option.name or option.name.endswith("_rate_max") or option.is_memory
        if option.kind == "milliseconds":
            assert option.name.endswith("_ms")
        if type(option.default) in (int, float):
            assert option.kind in ("bytes", "milliseconds", "count"), option.name
        if option.kind == "count":
            # The first sentence of the help says what the number is.
            words = f"{option.name.replace('_', ' ')} {option.help.partition('. ')[0]}"
            assert not re.search(r"\b(bytes|[KMG]iB|ms|(milli)?seconds|minutes|hours|percent)\b", words)


def test_every_option_has_help_text():
    """Each option has a sentence of help, and the names are unique when spelled as flags."""
    for option in SETTINGS.values():
        assert option.help.endswith("."), option.name
        assert option.group
    assert len({name.replace("_", "-") for name in SETTINGS}) == len(SETTINGS)


def test_limits_rise_with_the_value_limit():
    """One flag allows larger values; combining it with an explicit smaller limit is an error."""
    config = build({"value_bytes_max": 100 * MIB})
    assert config.resp.bulk_bytes_max == 100 * MIB
    assert config.resp.request_bytes_max == 101 * MIB
    assert config.limits.set_bytes_max == 101 * MIB
    with pytest.raises(InvalidRequest, match=r"value_bytes_max .* resp_bulk_bytes_max"):
        build({"value_bytes_max": 100 * MIB, "resp_bulk_bytes_max": MIB})
    with pytest.raises(InvalidRequest, match=r"set_bytes_max .* segment_bytes_max"):
        build({"segment_bytes_max": 32 * MIB})
    with pytest.raises(InvalidRequest, match=r"^value_bytes_max must be 1 to 256MiB"):
        build({"value_bytes_max": 300 * MIB})


def test_argument_limit_stays_within_the_request_limit():
    """One flag makes requests smaller; arguments are never limited to less than a value."""
    assert build({}).resp.bulk_bytes_max > build({}).limits.value_bytes_max
    assert build({"resp_request_bytes_max": 20 * MIB}).resp.bulk_bytes_max == 20 * MIB
    with pytest.raises(InvalidRequest, match=r"resp_bulk_bytes_max .* resp_request_bytes_max"):
        build({"resp_request_bytes_max": 8 * MIB})
    with pytest.raises(InvalidRequest, match=r"^resp_request_bytes_max must be"):
        build({"resp_request_bytes_max": "20MiB"})


def test_heartbeats_are_sent_within_the_peer_timeout():
    """Otherwise idle connections would flap forever. One flag makes a node detect failures sooner."""
    assert build({}).peers.heartbeat_interval_ms == 500
    assert build({"peer_timeout_ms": 300}).peers.heartbeat_interval_ms == 75
    assert build({"peer_timeout_ms": 50}).peers.heartbeat_interval_ms == 12
    assert build({"peer_timeout_ms": 60_000}).peers.heartbeat_interval_ms == 500
    with pytest.raises(InvalidRequest, match=r"^heartbeat_interval_ms .* peer_timeout_ms"):
        build({"heartbeat_interval_ms": 10_000})
    with pytest.raises(InvalidRequest, match=r"^peer_timeout_ms must be"):
        build({"peer_timeout_ms": "2s"})


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"partitions": 1000}, "partitions must be a power of two, not 1000"),
        ({"partitions": 32768}, "partitions must be 1 to 16384, not 32768"),
        ({"node_id": "a b"}, "node_id must be text"),
        ({"node_id": ""}, "node_id must be text"),
        ({"node_id": "n" * 65}, "node_id must be text"),
        ({"node_id": "n\n"}, "node_id must be text"),
        ({"engine": "rocks"}, "unknown storage engine 'rocks'; available: lmdb, log, memory"),
        ({"data": ""}, "data must be a path"),
        ({"resp_output_soft_bytes_max": 65 * MIB}, "resp_output_soft_bytes_max (68157440) must not be more"),
        ({"http": Address("127.0.0.1", 7379)}, "resp and http cannot both listen on 127.0.0.1:7379"),
        ({"probe": Address("127.0.0.1", 7380)}, "probe and http cannot both listen on 127.0.0.1:7380"),
        ({"nonsense": 1}, "unknown option 'nonsense'"),
        ({"peer": Address("0.0.0.0", 7381), "insecure": True}, "peer 0.0.0.0:7381 is a wildcard address"),
        ({"peer": Address("::", 7381), "insecure": True}, "peer [::]:7381 is a wildcard address"),
        ({"advertise": Address("0.0.0.0", 7381)}, "advertise 0.0.0.0:7381 is not an address"),
        ({"advertise": Address("10.0.0.1", 0)}, "advertise 10.0.0.1:0 is not an address"),
        (
            {"resp_cluster_advertise": Address("::", 7001)},
            "resp_cluster_advertise [::]:7001 is not an address",
        ),
        (
            {"resp_sentinel_advertise": Address("::", 7001)},
            "resp_sentinel_advertise [::]:7001 is not an address",
        ),
        ({"resp_sentinel_names": "my master"}, "resp_sentinel_names must be text of"),
        ({"resp_sentinel_names": "jobs,"}, "resp_sentinel_names must be text of"),
        ({"resp_cluster_advertise": Address("a", 0)}, "resp_cluster_advertise a:0 is not an address"),
        (
            {"resp_cluster_advertise": Address("a", 7001), "resp": Address("127.0.0.1", 7379)},
            "resp_cluster_advertise a:7001 requires a Redis Cluster port",
        ),
    ],
)
def test_invalid_values_are_refused(values, message):
    """The error comes before any side effect, and names the option."""
    with pytest.raises(InvalidRequest) as caught:
        build(values)
    assert str(caught.value).startswith(message)


def test_ipv6_listener_is_v6_only_if_an_ipv4_listener_shares_its_port() -> None:
    """Two listeners of one node may share a port if their addresses differ."""
    shared = Address("::", 7379)
    for other, expected in (("0.0.0.0", True), ("127.0.0.1", True), ("::1", False)):
        config = build({"resp": shared, "http": Address(other, 7379), "insecure": True})
        assert config.ipv6_only(shared) == expected
    assert not build({"resp": shared, "insecure": True}).ipv6_only(shared)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"tls_cert": "node.pem", "tls_key": "node.key"}, "a CA to verify other nodes: set --tls-ca"),
        ({"tls_ca": "ca.pem"}, "without a certificate: set --tls-cert"),
        ({"tls_clients": "require"}, "without a certificate: set --tls-cert"),
    ],
)
def test_incomplete_tls_settings_are_refused(options, message):
    """A node that treated them as no TLS would send plaintext."""
    with pytest.raises(InvalidRequest, match=message):
        build(options)
    assert build({"tls_cert": "node.pem", "tls_ca": "ca.pem"}).tls.clients == "no"


@pytest.mark.parametrize(
    "host", ["0.0.0.0", "::", "10.0.0.1", "example.org", "127.0.0.1.example.org", "::ffff:10.0.0.1"]
)
@pytest.mark.parametrize("listener", ["resp", "http", "peer"])
def test_non_loopback_address_needs_a_secret_or_insecure(host, listener):
    """Without credentials a node binds only to loopback, so that it is never exposed by accident."""
    address = {listener: Address(host, 0), "advertise": Address("10.0.0.1", 7381)}
    with pytest.raises(InvalidRequest, match=rf"^{listener} .*no secret is configured"):
        build(address)
    assert build({**address, "insecure": True}).insecure
    assert build({**address, "secret_file": b"0123456789abcdef"}).secret


def test_old_secret_requires_a_new_secret():
    """The old secret alone would leave the cluster unauthenticated."""
    with pytest.raises(InvalidRequest, match="set --secret-file"):
        build({"old_secret_file": b"0123456789abcdef"})


@pytest.mark.parametrize(
    "host", ["127.0.0.1", "127.9.9.9", "::1", "localhost", "LOCALHOST", "::ffff:127.0.0.1"]
)
def test_loopback_needs_no_secret(host):
    assert build({"resp": Address(host, 0)}).resp.listen.is_loopback


def test_several_port_zeros_are_not_the_same_address():
    """Port 0 asks the system for a free port each time."""
    zero = Address("127.0.0.1", 0)
    assert build({"resp": zero, "http": zero, "peer": zero}).http == HttpConfig(listen=zero)


def test_component_configs_can_be_built_alone():
    """Tests and studies build one component without the rest."""
    assert StorageConfig(sync="never").sync == "never"
    assert LimitsConfig(value_bytes_max=1).value_bytes_max == 1
    with pytest.raises(InvalidRequest, match=r"^resp must be HOST:PORT"):
        RespConfig(listen="127.0.0.1:1")  # type: ignore[arg-type]


@pytest.mark.parametrize("name", ["resp", "http", "peer", "probe"])
def test_default_cluster_port_is_dropped_if_resp_is_set_or_7382_is_taken(name):
    """Programs that are unaware of that port start several nodes on a machine, and may use 7382 for one."""
    assert build({name: Address("127.0.0.1", 7379 if name == "resp" else 7382)}).resp.cluster is None


def test_explicit_cluster_port_is_checked_like_the_others():
    assert not build({"resp_cluster": Address("127.0.0.1", 7382)}).resp.cluster_is_optional
    with pytest.raises(InvalidRequest, match="http and resp_cluster cannot both listen"):
        build({"resp_cluster": Address("127.0.0.1", 7380)})
    with pytest.raises(InvalidRequest, match=r"resp_cluster .* no secret is configured"):
        build({"resp_cluster": Address("192.0.2.1", 7382)})
