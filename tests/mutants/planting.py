"""Patches the functions of loaded modules in place, so that every importer sees the change."""

from __future__ import annotations

import ast
import builtins
import gc
import importlib
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any

from tests.mutants.mutation import Mutation

_REACHED = "__mutation_reached__"
_ORDERED = "__mutation_ordered__"
_SIGNS: Mapping[type[ast.cmpop], str] = {ast.Lt: "<", ast.LtE: "<=", ast.Gt: ">", ast.GtE: ">="}

Key = tuple[str, int]
"""The full name of a function and its line."""


class Loaded:
    """The functions of a module that has been imported."""

    def __init__(self, path: Path) -> None:
        module = importlib.import_module(".".join(path.with_suffix("").parts))
        self._file = str(module.__file__)
        self._functions: defaultdict[Key, list[FunctionType]] = defaultdict(list)
        for referrer in gc.get_referrers(vars(module)):
            if type(referrer) is FunctionType and referrer.__code__.co_filename == self._file:
                self._functions[_key(referrer.__code__)].append(referrer)

    def compiled(self, source: str | ast.Module) -> CodeType:
        return compile(source, self._file, "exec", dont_inherit=True)

    def become(self, module: CodeType) -> None:
        """Swap in the code objects of ``module``. Each function must still begin on its original line."""
        for code in _codes(module):
            for function in self._functions.get(_key(code), ()):
                function.__code__ = code


def _key(code: CodeType) -> Key:
    return code.co_qualname, code.co_firstlineno


def _codes(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _codes(constant)


class _Probes(ast.NodeTransformer):
    def __init__(self, numbers: Mapping[ast.AST, Sequence[int]], orders: Mapping[ast.AST, int]) -> None:
        self._numbers = numbers
        self._orders = orders

    def visit(self, node: ast.AST) -> Any:
        numbers, order = self._numbers.get(node, ()), self._orders.get(node)
        original = node
        self.generic_visit(node)
        if order is not None:
            assert isinstance(node, ast.Compare)
            sign = ast.Constant(_SIGNS[type(node.ops[0])])
            node = _call(_ORDERED, ast.Constant(order), sign, node.left, node.comparators[0])
        for number in numbers:
            assert isinstance(node, ast.expr)
            node = ast.BoolOp(ast.Or(), [_call(_REACHED, ast.Constant(number)), node])
        return ast.copy_location(node, original)


def _call(name: str, *arguments: ast.expr) -> ast.expr:
    return ast.Call(ast.Name(name, ast.Load()), list(arguments), [])


def probed(tree: ast.Module, mutations: Mapping[int, Mutation]) -> ast.Module:
    """Add probes that report each mutation that would change a value to the callback of ``listen``.

    A mutated expression counts as different whenever it is evaluated. The exception is an ordering such as
    ``<``, which differs from ``<=`` only for equal operands.
    """
    numbers: defaultdict[ast.AST, list[int]] = defaultdict(list)
    orders: dict[ast.AST, int] = {}
    for number, mutation in mutations.items():
        if (
            isinstance(mutation.node, ast.Compare)
            and len(mutation.node.ops) == 1
            and mutation.text in _SIGNS.values()
        ):
            orders[mutation.node] = number
        else:
            numbers[mutation.node].append(number)
    return ast.fix_missing_locations(_Probes(numbers, orders).visit(tree))


def listen(reached: Callable[[int], None]) -> None:
    """Call ``reached`` with the number of each mutation that probed code reaches."""

    def ordered(number: int, sign: str, left: Any, right: Any) -> Any:
        equal = left == right
        # The operands may be numpy arrays.
        if equal if isinstance(equal, bool) else equal.any():
            reached(number)
        match sign:
            case "<":
                return left < right
            case "<=":
                return left <= right
            case ">":
                return left > right
            case _:
                return left >= right

    setattr(builtins, _REACHED, reached)
    setattr(builtins, _ORDERED, ordered)
