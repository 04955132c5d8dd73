"""A consistent hashing ring with named nodes, which gives the preference list of a key.

    ring = Ring.from_nodes(["amber", "birch", "cedar", "dogwood"], vnodes=256)
    ring.preference_list(b"key", 3)                      # ("birch", "cedar", "amber")
    ring.preference_list(b"key", 3, up={"amber", "birch", "dogwood"})   # ("birch", "amber", "dogwood")
    larger = ring.join(Node("elm", zone="north"))        # a new ring; this one never changes

Library users and the studies use it, and the placement ``tokens`` computes a cluster's layout with it.

Batches go through ``kernel`` (``sadik.kernels.ring``), which knows nodes as indexes into ``nodes``.
"""

from __future__ import annotations

import array
from collections.abc import Container, Hashable, Iterable, Iterator, Mapping, Sequence
from numbers import Real
from typing import Any, Final, cast

import numpy as np
import numpy.typing as npt

from sadik.arguments import as_bytes, several
from sadik.errors import InvalidRequest
from sadik.hashing.digest import BLAKE3, Blake3, HashFunction, token_of
from sadik.hashing.placement import EqualPartitions, Node, RandomTokens, Strategy, partition_ends
from sadik.kernels import digest as digest_kernel
from sadik.kernels import ring as ring_kernel

Integers = Sequence[int] | npt.NDArray[np.integer[Any]]


class Ring:
    """An immutable map from tokens to preference lists. ``sadik.kernels.ring`` defines their order.

    Keys are bytes, or text that stands for its UTF-8. ``len``, ``in`` and iteration are over the node names.
    Rings compare by value, and can be pickled and copied.

    Attributes:
        nodes: In the order of their indexes.
        tokens: uint64, strictly increasing, read-only.
        owners: uint32, index of each token's node, read-only.
        strategy: The strategy that ``join`` and ``leave`` use; None for a ring of given tokens.
        function: The hash that makes tokens of keys.
        kernel: Lookups by token, single and in batches.
    """

    __slots__ = (
        "_indexes",
        "_names",
        "_native_function",
        "function",
        "kernel",
        "nodes",
        "owners",
        "strategy",
        "tokens",
    )

    def __init__(
        self,
        nodes: Iterable[str | Node],
        tokens: Integers,
        owners: Integers,
        *,
        strategy: Strategy | None = None,
        function: HashFunction = BLAKE3,
    ) -> None:
        """A ring of given tokens.

        Args:
            nodes: Names, ``Node`` where labels matter, or a mapping from names to weights.
            tokens: Integers, 0 <= token < 2**64, strictly increasing, at least one.
            owners: For each token the index of its node.
        Raises:
            InvalidRequest: Two nodes of one name, or arrays that are no ring.
        """
        self.nodes = checked_nodes(nodes)
        self._names = tuple(node.name for node in self.nodes)
        self._indexes = {node.name: index for index, node in enumerate(self.nodes)}
        self.strategy = strategy
        self.function = function
        # The kernel computes BLAKE3 tokens itself, unless ``token`` is overridden. Otherwise it calls that.
        self._native_function = function if type(function) is Blake3 and type(self).token is _TOKEN else None
        try:
            self.tokens = np.array(_integers("Q", tokens), dtype=np.uint64)
            self.owners = np.array(_integers("I", owners), dtype=np.uint32)
            self.kernel = ring_kernel.Ring(
                self.tokens.data,
                self.owners.data,
                _labels([node.machine for node in self.nodes]).data,
                _labels([node.zone for node in self.nodes]).data,
                64 if strategy is None else strategy.partition_bits,
            )
        except (ValueError, OverflowError, TypeError) as error:
            raise InvalidRequest(f"invalid ring: {error}") from None
        self.tokens.flags.writeable = False
        self.owners.flags.writeable = False

    def __len__(self) -> int:
        return len(self._names)

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {list(self._names)} with {len(self.tokens)} tokens>"

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Ring):
            return NotImplemented
        return self is other or self._compared() == other._compared()

    def __hash__(self) -> int:
        return hash((len(self.tokens), self.tokens[0]))

    def _compared(self) -> tuple[object, ...]:
        return self.nodes, self.strategy, self.function.name, self.tokens.data, self.owners.data

    def __getstate__(self) -> dict[str, Any]:
        state: Any = super().__getstate__()
        attributes, slots = state
        return {**(attributes or {}), **slots, "kernel": None}

    def __setstate__(self, state: dict[str, Any]) -> None:
        for name, value in state.items():
            setattr(self, name, value)
        Ring.__init__(
            self, self.nodes, self.tokens, self.owners, strategy=self.strategy, function=self.function
        )

    @classmethod
    def build(
        cls, nodes: Iterable[str | Node], strategy: Strategy, *, function: HashFunction = BLAKE3
    ) -> Ring:
        """The ring a strategy makes of ``nodes``.

        Raises:
            InvalidRequest: No node with a weight, two of one name, or the strategy cannot serve them.
        """
        return cls._placed(checked_nodes(nodes), strategy, function, None)

    @classmethod
    def from_nodes(
        cls,
        nodes: Iterable[str | Node],
        vnodes: int = 256,
        *,
        seed: bytes | str = b"",
        function: HashFunction = BLAKE3,
    ) -> Ring:
        """A ring with ``vnodes`` random tokens for each node (Dynamo 6.2, strategy 1)."""
        return cls.build(nodes, RandomTokens(vnodes, seed=_encoded(seed, "a seed")), function=function)

    @classmethod
    def partitioned(
        cls,
        nodes: Iterable[str | Node],
        partitions: int = 1024,
        *,
        seed: bytes | str = b"",
        function: HashFunction = BLAKE3,
    ) -> Ring:
        """A ring of equal partitions, of which each node owns its share (Dynamo 6.2, strategy 3)."""
        return cls.build(nodes, EqualPartitions(partitions, seed=_encoded(seed, "a seed")), function=function)

    @classmethod
    def _placed(
        cls, nodes: Sequence[Node], strategy: Strategy, function: HashFunction, before: Sequence[str] | None
    ) -> Ring:
        if not any(node.weight for node in nodes):
            raise InvalidRequest("a ring needs at least one node with a positive weight")
        tokens, owners = strategy.place(nodes, function, before)
        return cls(nodes, tokens, owners, strategy=strategy, function=function)

    def join(self, node: str | Node) -> Ring:
        """A new ring with one more node. A node with a known name replaces the old one.

        Raises:
            InvalidRequest: The ring was made without a strategy, or that cannot serve the node.
        """
        (new,) = checked_nodes([node])
        nodes = list(self.nodes)
        if (index := self._indexes.get(new.name)) is None:
            nodes.append(new)
        else:
            nodes[index] = new
        return self._changed(nodes)

    def leave(self, name: str) -> Ring:
        """A new ring without a node. For a node that is only down, pass ``up`` to ``preference_list``.

        Raises:
            InvalidRequest: No such node, or the last one; else as ``join``.
        """
        self.index_of(name)
        return self._changed([node for node in self.nodes if node.name != name])

    def _changed(self, nodes: Sequence[Node]) -> Ring:
        if self.strategy is None:
            raise InvalidRequest(
                "a ring built from explicit tokens has no placement strategy, so its nodes cannot be changed"
            )
        before = [self._names[owner] for owner in self.owners.tolist()]
        return self._placed(nodes, self.strategy, self.function, before)

    def index_of(self, name: str) -> int:
        """Index of a node.

        Raises:
            InvalidRequest: No such node.
        """
        try:
            return self._indexes[name]
        except KeyError:
            raise InvalidRequest(f"node {name!r} is not in the ring") from None

    def token(self, key: bytes | str) -> int:
        """The position of a key on the ring."""
        return token_of(self.function.digest(_encoded(key, "a key")))

    def owner(self, key: bytes | str) -> str:
        """The node that owns a key: the first of its preference list."""
        token = None if self.function is self._native_function else self.token
        return self.kernel.names_for(key, 1, self._names, None, token)[0]

    def preference_list(
        self, key: bytes | str, n: int, *, up: Container[str] | None = None
    ) -> tuple[str, ...]:
        """The first ``n`` nodes for a key, distinct; fewer when there are not so many.

        With an ``n`` above the N primaries, the further nodes are the fallbacks in their order.

        Args:
            n: 1 to 2**20.
            up: Names of the nodes that are reachable; the others are left out. None: all are.
                Only the nodes along the key's preference list are tested.
        Raises:
            InvalidRequest: ``n`` out of range.
        Source: Dynamo 4.3; with ``up`` the first N healthy nodes of 4.6.
        """
        if n < 1:
            raise InvalidRequest(f"a preference list must have at least 1 node, not {n}")
        if up is not None and type(up) is not set and isinstance(several(up, "nodes that are up"), Iterator):
            # Each test for a name would consume a part of it.
            up = set(cast("Iterator[str]", up))
        token = None if self.function is self._native_function else self.token
        return self.kernel.names_for(key, n, self._names, up, token)

    def preference_lists(self, keys: Sequence[bytes | str], n: int) -> npt.NDArray[np.uint32]:
        """The preference lists of many keys: uint32 indexes, shape (len(keys), n), padded with ``NO_NODE``.

        Raises:
            InvalidRequest: ``n`` < 1.
        """
        if n < 1:
            raise InvalidRequest(f"a preference list must have at least 1 node, not {n}")
        count = len(several(keys, "keys"))
        if type(self.function) is Blake3:
            digests = digest_kernel.digest_each(keys, "a key")
        else:
            digests = _digests_by(self.function, keys)
        tokens = bytearray(8 * count)
        digest_kernel.tokens(count, digests, tokens)
        lists = np.empty((count, n), dtype=np.uint32)
        self.kernel.preference_many(count, tokens, n, lists.data)
        return lists

    @property
    def ends(self) -> npt.NDArray[np.uint64]:
        """The last token of each range: the ring's tokens, or with strategy 2 the ends of its partitions."""
        bits = 64 if self.strategy is None else self.strategy.partition_bits
        return self.tokens if bits == 64 else partition_ends(bits)

    def shares(self) -> dict[str, float]:
        """The part of the token space each node owns; the parts add up to 1."""
        ends = self.ends
        owners = np.empty(len(ends), dtype=np.uint32)
        self.kernel.owner_many(len(ends), ends.data, owners.data)
        # uint64 wraps as the ring does; a lone token owns all, which wraps to 0.
        sizes = (ends - np.roll(ends, 1)).astype(np.float64) if len(ends) > 1 else np.array([2.0**64])
        totals = np.bincount(owners, weights=sizes, minlength=len(self.nodes)) / 2.0**64
        return {node.name: float(total) for node, total in zip(self.nodes, totals, strict=True)}


_TOKEN: Final = Ring.token


def _digests_by(function: HashFunction, keys: Sequence[bytes | str]) -> bytes:
    encoded = [_encoded(key, "a key") for key in keys]
    lengths = np.fromiter(map(len, encoded), dtype=np.int64, count=len(encoded))
    starts, digests = np.cumsum(lengths) - lengths, bytearray(16 * len(encoded))
    function.hash_many(len(encoded), b"".join(encoded), starts.data, lengths.data, digests)
    return bytes(digests)


def checked_nodes(nodes: Iterable[str | Node]) -> tuple[Node, ...]:
    """Check a list of nodes, and turn bare names into ``Node``.

    Raises:
        InvalidRequest: Text in the place of a list, two of one name, an empty name, or a negative weight.
    """
    if isinstance(nodes, Node):
        raise InvalidRequest("nodes must be a list, not a single Node")
    if isinstance(nodes, Ring):
        return nodes.nodes
    if isinstance(nodes, Mapping):
        nodes = [_node_of(name, value) if isinstance(name, str) else name for name, value in nodes.items()]
    checked = tuple(Node(node) if isinstance(node, str) else node for node in several(nodes, "nodes"))
    seen: set[str] = set()
    for node in checked:
        if not (isinstance(node, Node) and isinstance(node.name, str)):
            raise InvalidRequest(f"a node must be a name or a Node, not {node!r}")
        if not node.name or node.name in seen:
            raise InvalidRequest(f"each node needs a unique, non-empty name, not {node.name!r}")
        if node.weight < 0:
            raise InvalidRequest(f"node {node.name!r} has a negative weight")
        seen.add(node.name)
    return checked


def _node_of(name: str, value: object) -> Node:
    """The node for an item of a mapping. A value that gives no weight, such as a connection, is ignored."""
    if isinstance(value, Node):
        return value._replace(name=name)
    if isinstance(value, dict):
        value = value.get("weight", 1)
    elif isinstance(value, bool) or not isinstance(value, Real):
        return Node(name)
    if not isinstance(value, Real) or value % 1:
        raise InvalidRequest(f"the weight of node {name!r} must be a whole number, not {value!r}")
    return Node(name, weight=int(float(value)))


def _encoded(given: bytes | str, what: str) -> bytes:
    """Text as UTF-8. Unlike ``as_bytes``, this passes any other buffer through."""
    return as_bytes(given, what) if isinstance(given, str) else given


def _integers(kind: str, numbers: Integers) -> npt.NDArray[np.integer[Any]] | array.array[int]:
    """Check that numbers fit an unsigned array without rounding or wrapping, and return them.

    numpy would silently truncate a float, and wrap a negative item of an array.
    """
    if not isinstance(numbers, np.ndarray):
        return array.array(kind, numbers)
    if numbers.dtype.kind not in "ui":
        raise TypeError(f"tokens and owners must be integers, not {numbers.dtype}")
    if numbers.size and (int(numbers.min()) < 0 or int(numbers.max()) >> 8 * array.array(kind).itemsize):
        raise OverflowError("a token or owner is out of range")
    return numbers


def _labels(labels: Sequence[Hashable]) -> npt.NDArray[np.uint32]:
    numbers = {label: number for number, label in enumerate(dict.fromkeys(labels))}
    return np.array([numbers[label] for label in labels], dtype=np.uint32)
