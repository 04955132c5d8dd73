"""The table of all data commands. Each module defines its ``ROWS`` next to its handlers."""

from __future__ import annotations

from typing import Final

from sadik.commands.core.command import Command
from sadik.commands.handlers import sadik_commands, transactions, watching
from sadik.commands.handlers.datatypes import (
    bitfield,
    bits,
    blocking,
    counters,
    geo,
    geo_search,
    hash_expiry,
    hashes,
    hyperloglog,
    list_reads,
    list_writes,
    sets,
    sorted_set_ranges,
    sorted_set_unions,
    sorted_sets,
    strings,
    subsequences,
)
from sadik.commands.handlers.keyspace import conditional, copying, expiry, keys, payloads, sorting
from sadik.commands.handlers.lua import scripts
from sadik.commands.handlers.streams import entry_reads, entry_writes, group_admin, group_pending, group_reads

_MODULES: Final = (
    strings,
    subsequences,
    counters,
    hashes,
    hash_expiry,
    sets,
    sorted_set_ranges,
    sorted_set_unions,
    sorted_sets,
    geo,
    geo_search,
    list_reads,
    list_writes,
    blocking,
    sorting,
    entry_writes,
    entry_reads,
    group_admin,
    group_pending,
    group_reads,
    hyperloglog,
    bits,
    bitfield,
    conditional,
    keys,
    copying,
    payloads,
    expiry,
    transactions,
    watching,
    sadik_commands,
    scripts,
)

ROWS: Final[tuple[Command, ...]] = tuple(row for module in _MODULES for row in module.ROWS)
