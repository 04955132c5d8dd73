"""The RDB files and DUMP payloads of Redis and Valkey.

reader = RdbReader(file)                  # any binary file or pipe; reader.offset is the progress
for found in reader:                      # RdbKey or RdbSkipped; raises UnreadableRdbError
    commands_of(found.key, found.value, found.expires_at_ms)    # lists of words; replaces the key

writer = RdbWriter(file, valkey=False)    # a file that can seek, as the version is known only at the end
writer.write(RdbKey(0, b"key", b"value"))
writer.finish()                           # writer.loaded_by then names the servers that load the file

decode_payload(encode_payload(value)) == value
"""

from sadik.rdb.commands import commands_of
from sadik.rdb.model import (
    EntryId,
    OversizedRdbError,
    RdbConsumer,
    RdbError,
    RdbGroup,
    RdbHash,
    RdbKey,
    RdbList,
    RdbPending,
    RdbSet,
    RdbSkipped,
    RdbSortedSet,
    RdbStream,
    RdbValue,
    UnreadableRdbError,
)
from sadik.rdb.reader import RdbReader, decode_payload, is_rdb
from sadik.rdb.writer import RdbWriter, ServerVersion, encode_payload

__all__ = [
    "EntryId",
    "OversizedRdbError",
    "RdbConsumer",
    "RdbError",
    "RdbGroup",
    "RdbHash",
    "RdbKey",
    "RdbList",
    "RdbPending",
    "RdbReader",
    "RdbSet",
    "RdbSkipped",
    "RdbSortedSet",
    "RdbStream",
    "RdbValue",
    "RdbWriter",
    "ServerVersion",
    "UnreadableRdbError",
    "commands_of",
    "decode_payload",
    "encode_payload",
    "is_rdb",
]
