"""Mutations: small changes that resemble programming mistakes, and how to list them for a file.

A mutation is ``<`` in place of ``<=``, ``and`` in place of ``or``, ``if`` in place of ``while``, a negated
condition, a union in place of an intersection, or a dropped call.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import combinations
from pathlib import Path

OPERATORS = {
    ast.Lt: ("<", "<="),
    ast.LtE: ("<=", "<"),
    ast.Gt: (">", ">="),
    ast.GtE: (">=", ">"),
    ast.Eq: ("==", "!="),
    ast.NotEq: ("!=", "=="),
    ast.In: ("in", "not in"),
    ast.NotIn: ("not in", "in"),
    ast.Is: ("is", "is not"),
    ast.IsNot: ("is not", "is"),
    ast.And: ("and", "or"),
    ast.Or: ("or", "and"),
    ast.BitOr: ("|", "&"),
    ast.BitAnd: ("&", "|"),
}
SILENT = ("log", "_logger", "instruments", "_instruments", "sleep")
"""Calls on these names only log, update metrics or yield to other tasks, so they are not mutated."""


@dataclass(frozen=True, slots=True)
class Mutation:
    """A range of a file's text, and its replacement.

    Attributes:
        node: The expression whose value the mutation changes or drops.
    """

    path: Path
    line: int
    start: int
    end: int
    text: str
    node: ast.expr = field(compare=False, repr=False)

    def planted(self, source: str) -> str:
        return source[: self.start] + self.text + source[self.end :]


def are_apart(mutations: Sequence[Mutation]) -> bool:
    """Whether no two mutations change the same text."""
    return all(
        mutation.path != other.path or mutation.end <= other.start or other.end <= mutation.start
        for mutation, other in combinations(mutations, 2)
    )


def groups_apart(mutations: Mapping[int, Mutation]) -> list[list[int]]:
    """Divide numbered mutations into a few groups, each of which can be planted together."""
    groups: list[list[int]] = []
    for number, mutation in mutations.items():
        for group in groups:
            if all(are_apart([mutation, mutations[other]]) for other in group):
                group.append(number)
                break
        else:
            groups.append([number])
    return groups


def planted_together(mutations: Sequence[Mutation], source: str) -> str:
    """Return the source with several non-overlapping mutations applied."""
    for mutation in sorted(mutations, key=lambda mutation: mutation.start, reverse=True):
        source = mutation.planted(source)
    return source


def mutations_of(path: Path, source: str, tree: ast.Module) -> Iterator[Mutation]:
    """Yield all mutations of the functions in a file, except in messages, logging and annotations."""
    starts = [0]
    for line in source.splitlines(keepends=True):
        starts.append(starts[-1] + len(line))
    data = [line.encode() for line in source.splitlines()]

    def offset(line: int, column: int) -> int:
        return starts[line - 1] + len(data[line - 1][:column].decode())

    def start(node: ast.expr | ast.stmt) -> int:
        return offset(node.lineno, node.col_offset)

    def end(node: ast.expr | ast.stmt) -> int:
        assert node.end_lineno is not None
        assert node.end_col_offset is not None
        return offset(node.end_lineno, node.end_col_offset)

    def between(node: ast.expr, left: ast.expr, right: ast.expr, operator: ast.AST) -> Iterator[Mutation]:
        before, after = OPERATORS[type(operator)]
        first = source.find(before, end(left), start(right))
        if first >= 0:
            yield Mutation(path, left.end_lineno or 0, first, first + len(before), after, node)

    for node in _in_functions(tree):
        if isinstance(node, ast.While) and not _has_jump(node):
            yield Mutation(path, node.lineno, start(node), start(node) + len("while"), "if", node.test)
        if isinstance(node, ast.Compare):
            for left, right, operator in zip(
                [node.left, *node.comparators], node.comparators, node.ops, strict=False
            ):
                yield from between(node, left, right, operator)
        elif isinstance(node, ast.BoolOp):
            for left, right in zip(node.values, node.values[1:], strict=False):
                yield from between(node, left, right, node.op)
        elif isinstance(node, ast.BinOp) and type(node.op) in OPERATORS:
            if isinstance(node.left, ast.Name | ast.Attribute) and isinstance(
                node.op, ast.BitOr | ast.BitAnd
            ):
                yield from between(node, node.left, node.right, node.op)
        elif isinstance(node, ast.If | ast.While | ast.IfExp) and not isinstance(node.test, ast.Constant):
            text = source[start(node.test) : end(node.test)]
            yield Mutation(
                path, node.test.lineno, start(node.test), end(node.test), f"(not ({text}))", node.test
            )
        elif isinstance(node, ast.Expr):
            call = node.value.value if isinstance(node.value, ast.Await) else node.value
            if isinstance(call, ast.Call) and not _is_silent(call.func):
                text = source[start(node) : end(node)]
                yield Mutation(path, node.lineno, start(node), end(node), f"0 and ({text})", node.value)


def _in_functions(tree: ast.AST, *, is_inside: bool = False) -> Iterator[ast.AST]:
    """Yield the AST nodes of function bodies. Code outside them runs only once, on import."""
    for name, value in ast.iter_fields(tree):
        if name in ("annotation", "returns"):
            continue
        inside = is_inside or (isinstance(tree, ast.FunctionDef | ast.AsyncFunctionDef) and name == "body")
        for node in value if isinstance(value, list) else [value]:
            if isinstance(node, ast.AST) and not isinstance(node, ast.JoinedStr | ast.Raise):
                if inside:
                    yield node
                yield from _in_functions(node, is_inside=inside)


def _has_jump(node: ast.AST) -> bool:
    """Whether a loop has a ``break`` or ``continue`` of its own, which an ``if`` cannot have."""
    children = [child for child in ast.iter_child_nodes(node) if not isinstance(child, ast.For | ast.While)]
    return isinstance(node, ast.Break | ast.Continue) or any(map(_has_jump, children))


def _is_silent(function: ast.expr) -> bool:
    names = {getattr(node, "id", getattr(node, "attr", None)) for node in ast.walk(function)}
    return not names.isdisjoint(SILENT)
