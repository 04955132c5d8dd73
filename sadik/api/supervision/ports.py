"""The ports of a node with several processes, and the configuration of each process.

All processes listen on the node's client ports. Each process also has four ports of its own, starting at
``--process-ports``: for Redis clients, HTTP, other nodes, and Redis Cluster clients. The first process uses
the node's own addresses for the last two, so seed addresses and the clients' initial addresses stay valid. If
``--peer`` is a path, the further processes listen on that path with the suffixes ``~2``, ``~3`` and so on.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from sadik.api.process import advertised_at
from sadik.config import NodeConfig
from sadik.env.ports import SharedPort
from sadik.errors import InvalidRequest
from sadik.features.processes.process_directories import directory_of
from sadik.ids import NodeId
from sadik.settings import TCP, Address

log = logging.getLogger("sadik.supervisor")

PORTS_EACH: Final = 4
_RESP, _HTTP, _PEER, _CLUSTER = range(PORTS_EACH)
_PORT_MAX: Final = 65_535


class Ports:
    """Holds the ports that all processes share, and checks that the ports of ``count`` processes are free.

    Attributes:
        resp, http, probe: The shared ports.
        cluster: The node's address for Redis Cluster clients; None if it has none.
    Raises:
        InvalidRequest: The ports of the processes would end above 65535, or could not be advertised.
        OSError: A port is taken.
    """

    def __init__(self, config: NodeConfig, count: int) -> None:
        self._config = config
        has_advertised_port = config.advertise is not None and not config.advertise.path
        if (has_advertised_port or config.resp.cluster_advertise) and not config.process_ports:
            option = "--advertise" if has_advertised_port else "--resp-cluster-advertise"
            raise InvalidRequest(
                f"{option} requires a fixed port for each process: set --process-ports above 0"
            )
        with contextlib.ExitStack() as held, contextlib.ExitStack() as tried:
            self.resp = self._take(config.resp.listen, "--resp", held)
            self.http = self._take(config.http.listen, "--http", held)
            self.probe = self._take(config.http.probe, "--probe", held) if config.http.probe else None
            if config.peer.scheme == TCP:
                self._take(config.peer, "--peer", tried)
            if config.resp.sentinel is not None:
                self._take(config.resp.sentinel, "--resp-sentinel", tried)
            self.cluster = self._try_cluster(tried)
            for number in range(1, count + 1):
                for address in self._own_addresses(number):
                    self._take(address, "--process-ports", tried)
            self._shared_ports = held.pop_all()

    def close(self) -> None:
        """Close the shared ports in this process."""
        self._shared_ports.close()

    def config_of(self, number: int, node: str | None, first: Address | None) -> NodeConfig:
        """The configuration of one process.

        Args:
            node: Name of the node; None for the first process of a new directory.
            first: Address at which nodes reach the first process. A further process joins the cluster there.
        """
        config, cluster = self._config, self.cluster
        advertised = cluster and config.resp.cluster_advertise
        if cluster is not None and number > 1:
            cluster = self._process_address(cluster, number, _CLUSTER)
            advertised = advertised and Address(advertised.host, cluster.port)
        listen = self._process_address(config.resp.listen, number, _RESP)
        own = replace(
            config,
            process=number,
            resp=replace(config.resp, listen=listen, cluster=cluster, cluster_advertise=advertised),
            http=replace(
                config.http, listen=self._process_address(config.http.listen, number, _HTTP), probe=None
            ),
            log=replace(config.log, process=number),
        )
        if number == 1:
            return own
        assert node is not None, "the node's name must be known from the first process"
        assert first is not None, "the first process must have an address before the others start"
        return replace(
            own,
            node_id=NodeId(node),
            resp=replace(own.resp, sentinel=None, sentinel_password=None),
            host_label=config.host_label or node,
            data_directory=directory_of(config.data_directory, number),
            peer=self._process_address(config.peer, number, _PEER),
            advertise=config.advertise and self._process_address(config.advertise, number, _PEER),
            seed_nodes=(first,),
            shared=(advertised_at(self.resp.address, first), advertised_at(self.http.address, first)),
        )

    def _own_addresses(self, number: int) -> Iterator[Address]:
        config = self._config
        yield self._process_address(config.resp.listen, number, _RESP)
        yield self._process_address(config.http.listen, number, _HTTP)
        if number > 1:
            if config.peer.scheme == TCP:
                yield self._process_address(config.peer, number, _PEER)
            if self.cluster is not None:
                yield self._process_address(self.cluster, number, _CLUSTER)

    def _try_cluster(self, stack: contextlib.ExitStack) -> Address | None:
        resp = self._config.resp
        try:
            if resp.cluster is not None:
                self._take(resp.cluster, "--resp-cluster", stack)
        except OSError as error:
            if not resp.cluster_is_optional:
                raise
            log.warning("starting without the Redis Cluster port: %s", error.strerror)
            return None
        return resp.cluster

    def _process_address(self, shared: Address, number: int, offset: int) -> Address:
        if shared.path:
            return Address.parse_peer(f"{shared}~{number}")
        first = self._config.process_ports
        port = first and first + PORTS_EACH * (number - 1) + offset
        if port > _PORT_MAX:
            raise InvalidRequest(
                f"--process-ports {first} is too high: process {number} would need a port above 65535"
            )
        return shared.with_port(port)

    def _take(self, address: Address, option: str, stack: contextlib.ExitStack) -> SharedPort:
        try:
            port = SharedPort(address, ipv6_only=self._config.ipv6_only(address))
        except OSError as error:
            reason = (error.strerror or "").lower()
            raise type(error)(error.errno, f"cannot listen on {address}: {reason} (see {option})") from None
        stack.callback(port.close)
        return port
