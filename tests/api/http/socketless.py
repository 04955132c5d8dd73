"""Socketless HTTP clients for the nodes of a cluster that runs in virtual time."""

from __future__ import annotations

import asyncio
import json
from contextlib import contextmanager
from weakref import WeakKeyDictionary

from sadik.api.backups import backups_of
from sadik.api.http import HttpLimits, HttpServer
from sadik.api.http.openapi import document as openapi
from sadik.metrics import Registry
from tests.api.http_harness import Client
from tests.api.openapi_checker import Checker

CHECK = Checker(json.loads(json.dumps(openapi.document(HttpLimits()))))
JSON = {"Content-Type": "application/json"}

_servers = WeakKeyDictionary()


class _Wire(asyncio.Transport):
    """The server's end of a connection."""

    def __init__(self, reader):
        super().__init__()
        self.write = reader.feed_data

    def writelines(self, pieces):
        self.write(b"".join(pieces))

    def is_closing(self):
        return False

    def can_write_eof(self):
        return False

    def get_write_buffer_size(self):
        return 0

    def set_write_buffer_limits(self, high=None, low=None):
        """The reader takes all bytes at once."""

    def close(self):
        """``ask`` ends the connection."""

    abort = pause_reading = resume_reading = close


class _Client(Client):
    async def send(self, data):
        self.writer.data_received(data)


def _server(cluster, name):
    instance = cluster.running[name]
    if instance not in _servers:
        cluster.connect(name)
        node, resp = instance.node, instance.server
        _servers[instance] = HttpServer(
            node,
            node.config,
            Registry(process=False),
            run=resp.run,
            values=resp.values,
            clock=instance.clock,
            administration=node.administration,
            backups=backups_of(node, resp, instance.files, node.entropy, instance.worker),
            logins=resp.logins,
            quotas=instance.quotas,
            client_errors=resp.instruments.client_errors,
        )
    return _servers[instance]


@contextmanager
def connected(cluster, name):
    """A client of a node, which disconnects at the end of the block."""
    reader, connection = asyncio.StreamReader(), _server(cluster, name).connect()
    connection.connection_made(_Wire(reader))
    try:
        yield _Client(reader, connection)
    finally:
        connection.connection_lost(None)


async def ask(cluster, name, method, target, headers=None, body=None):
    """A node's response to one request."""
    with connected(cluster, name) as client:
        return await client.request(method, target, headers, body)


async def send(cluster, name, method, target, document):
    """The response to a request with a JSON body."""
    return await ask(cluster, name, method, target, JSON, json.dumps(document).encode())


def fits(document, schema):
    return CHECK.fits(document, {"$ref": f"#/components/schemas/{schema}"})
