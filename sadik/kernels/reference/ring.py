"""The consistent hashing ring: finds the nodes of a token by a search over sorted tokens.

Nodes are numbered 0 to ``node_count - 1``, and hosts and zones are numbers too. A *position* is the index of
one of the ring's tokens. A key at token t belongs to the first position whose token is >= t, wrapping around
after the last. A node thus owns the range (predecessor, self] (Dynamo 4.2).

The *preference list* of a position orders all nodes that own a token, and is the same on every node. The
nearest node clockwise comes first. Each further entry is the node whose host occurs least often in the list
so far. Ties go to the node whose zone occurs least often, and then to the nearest clockwise. So no node is
listed twice, hosts are distinct as long as possible, and zones as far as that leaves a choice. A list of n
nodes is a prefix of any longer one: N primaries, then fallbacks (Dynamo 4.3, 4.6).

The reference uses a bisection, one walk around the ring, and the literal placement rule.
"""

from __future__ import annotations

import operator
import struct
import sys
from bisect import bisect_left
from collections.abc import Callable, Container
from itertools import islice
from typing import Any, Final

from sadik.kernels.buffers import Buffer
from sadik.kernels.reference.digest import digest_each

NO_NODE: Final = 0xFFFFFFFF
"""Pads a preference list that has fewer nodes than were requested."""
_LIST_MAX: Final = 1 << 20


def _items(source: Buffer, letter: str, name: str, *, least: int = 0) -> list[int]:
    data = bytes(memoryview(source))
    size = struct.calcsize(letter)
    if len(data) % size or len(data) < least * size:
        raise ValueError(
            f"invalid length of {name}: expected {least} or more {size}-byte items, got {len(data)} bytes"
        )
    return list(struct.unpack(f"<{len(data) // size}{letter}", data))


def _number(value: int, low: int, high: int, name: str) -> int:
    value = operator.index(value)
    if abs(value) > sys.maxsize:
        raise OverflowError(f"{name} is out of range")
    if not low <= value <= high:
        raise ValueError(f"{name} must be {low} to {high}, not {value}")
    return value


class Ring:
    """An immutable ring. It copies the given arrays.

    The first lookup of a position computes its preference list, and caches the first 8 nodes.

    Args:
        tokens: uint64, shape (T,), strictly increasing, T >= 1.
        owners: uint32, shape (T,): the node of each token.
        hosts: uint32, shape (nodes,): any number for each node; equal means the same host.
        zones: uint32, shape (nodes,).
        partition_bits: 0 to 64. The token space is cut into 2**partition_bits equal partitions, and a token
            is looked up as the end of its partition (Dynamo 6.2, strategy 2). With 64, tokens are looked up
            unchanged.
    Raises:
        ValueError: Lengths do not match, tokens are not increasing, or an owner is not a node.
    Cost: 8 + 4 + 32 bytes a token and 16 to 32 bytes for the index; building is O(T + nodes).
    """

    def __init__(
        self, tokens: Buffer, owners: Buffer, hosts: Buffer, zones: Buffer, partition_bits: int = 64
    ) -> None:
        self._partition_bits = _number(partition_bits, 0, 64, "partition_bits")
        self._tokens = _items(tokens, "Q", "tokens", least=1)
        self._owners = _items(owners, "I", "owners", least=1)
        self._hosts = _items(hosts, "I", "hosts", least=1)
        self._zones = _items(zones, "I", "zones", least=1)
        if len(self._tokens) != len(self._owners) or len(self._hosts) != len(self._zones):
            raise ValueError("length mismatch between tokens and owners, or hosts and zones")
        if any(left >= right for left, right in zip(self._tokens, self._tokens[1:], strict=False)):
            raise ValueError("tokens must be strictly increasing")
        if any(owner >= len(self._hosts) for owner in self._owners):
            raise ValueError("token owner is not a valid node index")
        self.token_count: Final = len(self._tokens)
        self.node_count: Final = len(self._hosts)

    def position(self, token: int, /) -> int:
        """The ring position that a token belongs to. Raises OverflowError unless 0 <= token < 2**64."""
        token = operator.index(token)
        if not 0 <= token < 2**64:
            raise OverflowError("token is out of range")
        width = 2 ** (64 - self._partition_bits)
        end = (token // width + 1) * width - 1
        return bisect_left(self._tokens, end) % self.token_count

    def owner(self, token: int, /) -> int:
        """The node that owns a token: the first of its preference list."""
        return self._owners[self.position(token)]

    def owner_many(self, count: int, tokens: Buffer, out: Buffer) -> None:
        """Owners of ``count`` tokens.

        Args:
            tokens: uint64, at least ``count`` long.
            out: Writable uint32, at least ``count`` long.
        Raises:
            ValueError: A buffer is too short, or ``count`` < 0.
        Cost: about 10 ns each on a ring in cache.
        """
        batch = self._batch(count, tokens)
        self._put(out, count, 0, [])
        for i, token in enumerate(batch):
            self._put(out, count, i, [self.owner(token)])

    def preference(self, token: int, n: int, up: Buffer | None = None) -> tuple[int, ...]:
        """The first ``n`` nodes of a token's preference list; fewer when there are not so many.

        Args:
            n: 1 to 2**20.
            up: uint8 (or bool) for each node: nodes with 0 are left out, the others keep their order.
        """
        position = self.position(token)
        n = _number(n, 1, _LIST_MAX, "n")
        alive = self._alive(up)
        return tuple(node for node in self._order(position) if alive[node])[:n]

    def names_for(
        self,
        key: Buffer | str,
        n: int,
        names: tuple[str, ...],
        up: Container[str] | None = None,
        token_of: Callable[[Any], int] | None = None,
        /,
    ) -> tuple[str, ...]:
        """Like ``preference``, but from a key to node names. Text stands for its UTF-8.

        Args:
            names: The name of each node.
            up: Other names are left out. Only the names along the preference list are tested.
            token_of: Returns a key's token. None stands for the first 8 bytes of BLAKE3, big-endian.
        """
        n = _number(n, 1, _LIST_MAX, "n")
        if len(names) != self.node_count:
            raise ValueError(f"{len(names)} names do not match {self.node_count} nodes")
        token = int.from_bytes(digest_each([key], "a key")[:8]) if token_of is None else token_of(key)
        listed = (names[node] for node in self._order(self.position(token)))
        return tuple(islice((name for name in listed if up is None or name in up), n))

    def preference_many(
        self, count: int, tokens: Buffer, n: int, out: Buffer, up: Buffer | None = None
    ) -> None:
        """The first ``n`` nodes for each of ``count`` tokens, one list after another.

        Args:
            tokens: uint64, at least ``count`` long.
            n: 1 to 2**20.
            out: Writable uint32, at least ``count * n`` long; ends of lists without a node are ``NO_NODE``.
            up: As in ``preference``.
        Raises:
            ValueError: A buffer is too short, ``count`` < 0, or ``n`` out of range.
        Cost: about 15 ns each once a position's list is cached. The first lookup of a position walks the
        ring: O(steps) with one host per node, else O(n * nodes + steps). Every lookup walks if it needs more
        than 8 nodes, or if too few of the cached 8 are up.
        """
        batch = self._batch(count, tokens)
        n = _number(n, 1, _LIST_MAX, "n")
        self._put(out, count * n, 0, [])
        self._alive(up)
        for i, token in enumerate(batch):
            nodes = self.preference(token, n, up)
            self._put(out, count * n, i * n, [*nodes, *[NO_NODE] * (n - len(nodes))])

    def _order(self, position: int) -> list[int]:
        clockwise = self._owners[position:] + self._owners[:position]
        candidates = list(dict.fromkeys(clockwise))
        order: list[int] = []
        while candidates:
            hosts = [self._hosts[node] for node in order]
            zones = [self._zones[node] for node in order]
            # min gives the first of equals, which is the nearest clockwise.
            best = min(
                candidates, key=lambda node: (hosts.count(self._hosts[node]), zones.count(self._zones[node]))
            )
            candidates.remove(best)
            order.append(best)
        return order

    def _alive(self, up: Buffer | None) -> list[bool]:
        if up is None:
            return [True] * self.node_count
        flags = bytes(memoryview(up))
        if len(flags) < self.node_count:
            raise ValueError(f"'up' is too short: expected {self.node_count} bytes, got {len(flags)}")
        return [flag != 0 for flag in flags]

    def _batch(self, count: int, tokens: Buffer) -> list[int]:
        count = _number(count, 0, 1 << 40, "count")
        data = bytes(memoryview(tokens))
        if len(data) < 8 * count:
            raise ValueError(f"token buffer is too short: expected {8 * count} bytes, got {len(data)}")
        return list(struct.unpack(f"<{count}Q", data[: 8 * count]))

    @staticmethod
    def _put(out: Buffer, need: int, index: int, nodes: list[int]) -> None:
        view = memoryview(out)
        if view.readonly:
            raise BufferError("output buffer is read-only")
        if view.nbytes < 4 * need:
            raise ValueError(f"output buffer is too short: expected {4 * need} bytes, got {view.nbytes}")
        # An empty array cannot be cast, and need not be.
        if nodes:
            struct.pack_into(f"<{len(nodes)}I", view.cast("B"), 4 * index, *nodes)
