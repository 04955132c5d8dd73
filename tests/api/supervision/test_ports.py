"""The addresses of each process, and ports that are taken."""

from __future__ import annotations

import socket
from contextlib import closing
from typing import Any

import pytest

from sadik.api.supervision.ports import Ports
from sadik.config import NodeConfig, build
from sadik.errors import InvalidRequest
from sadik.settings import Address

HOST = "127.0.0.1"
ANY = Address(HOST, 0)


def config_of(**options: Any) -> NodeConfig:
    return build({"data": "d", "resp": ANY, "http": ANY, "peer": ANY, "probe": ANY, **options})


def test_each_process_has_ports_of_its_own() -> None:
    advertised = Address("n1.example", 9000)
    with closing(Ports(config_of(advertise=advertised, resp_cluster=ANY), 0)) as ports:
        first, third = ports.config_of(1, None, None), ports.config_of(3, "n1", advertised)
    assert (first.resp.listen.port, first.http.listen.port, first.peer, first.member) == (
        7600,
        7601,
        ANY,
        None,
    )
    assert (first.http.probe, first.advertise, first.data_directory) == (None, advertised, "d")
    assert (third.resp.listen.port, third.http.listen.port, third.peer.port) == (7608, 7609, 7610)
    assert (third.advertise, third.seed_nodes) == (Address("n1.example", 7610), (advertised,))
    assert (first.resp.cluster, third.resp.cluster) == (ANY, Address(HOST, 7611))
    assert (first.shared, third.shared) == (None, (str(ports.resp.address), str(ports.http.address)))
    assert (third.member, third.host_label, third.data_directory) == ("n1~3", "n1", "d/process-3")


@pytest.mark.parametrize("option", ["resp", "http", "peer", "probe", "resp_cluster", "process_ports"])
def test_a_port_that_is_taken_names_its_option(option: str) -> None:
    with socket.create_server((HOST, 0)) as taken:
        port = taken.getsockname()[1]
        options = {"process_ports": 0, option: port if option == "process_ports" else Address(HOST, port)}
        reason = (
            rf"cannot listen on {HOST}:{port}: address already in use \(see --{option.replace('_', '-')}\)"
        )
        with pytest.raises(OSError, match=reason):
            Ports(config_of(**options), 1)


def test_ports_above_65535_are_refused() -> None:
    with pytest.raises(InvalidRequest, match="process 1 would need a port above 65535"):
        Ports(config_of(process_ports=65_535), 2)


def test_ports_that_the_system_chooses_cannot_be_advertised() -> None:
    with pytest.raises(InvalidRequest, match="set --process-ports above 0"):
        Ports(config_of(process_ports=0, advertise=Address("n1.example", 9000)), 2)


def test_extra_processes_advertise_their_own_cluster_ports_on_the_advertised_host() -> None:
    advertised = Address("proxy", 7001)
    with closing(Ports(config_of(resp_cluster=ANY, resp_cluster_advertise=advertised), 0)) as ports:
        first, third = ports.config_of(1, None, None), ports.config_of(3, "n1", ANY)
    assert (first.resp.cluster_advertise, third.resp.cluster_advertise) == (
        advertised,
        Address("proxy", 7611),
    )
    with pytest.raises(InvalidRequest, match="--resp-cluster-advertise requires a fixed port"):
        Ports(config_of(process_ports=0, resp_cluster=ANY, resp_cluster_advertise=advertised), 2)
