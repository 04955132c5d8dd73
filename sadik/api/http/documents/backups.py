"""JSON documents about checkpoints, restores and imports."""

from typing import NotRequired, TypedDict

from sadik.api.http.documents.base import Base64


class CheckpointFile(TypedDict):
    """A file to copy."""

    name: str
    bytes: int


class Checkpoint(TypedDict):
    """Files that are pinned for a backup.

    Attributes:
        path: The directory of the files.
        pending: The node is still copying its engine's data, so there are no files yet. Ask again with
            ``checkpoint``.
        conversions: Changes with each conversion of a bucket. Checkpoints are compatible only if they have
            the same value.
        contents: Small files by name, in base64.
    """

    checkpoint: str
    path: str
    pending: bool
    conversions: str
    contents: dict[str, Base64]
    files: list[CheckpointFile]


class Restored(TypedDict):
    """Outcome of the merge of version sets.

    Attributes:
        keys: All records of the request: keys, elements of collections, and tombstones.
        live: Keys that have their values of the backup now. Deleted and expired keys do not count.
        newer: Keys that have a later value or delete.
        hidden: Records that were skipped, because their bucket was flushed after they were written.
        flushed: The first of these buckets.
        kept: Keys that a strongly consistent bucket keeps with another value.
        outdated: Keys that were skipped, because the cluster has them or has deleted them.
        warnings: For a request without a body, the reasons why deleted keys may come back.
        is_first: For such a request, whether the cluster has never had data of the backup's cluster.
    """

    keys: int
    live: int
    newer: NotRequired[int]
    hidden: int
    flushed: NotRequired[list[str]]
    is_first: NotRequired[bool]
    warnings: NotRequired[list[str]]
    outdated: NotRequired[int]
    kept: NotRequired[int]
    refused: int
    reasons: list[str]


class Imported(TypedDict):
    """Outcome of an import.

    Attributes:
        expired: Lines whose time to live had passed.
        siblings_dropped: Older siblings that a strongly consistent bucket cannot keep.
    """

    lines: int
    expired: int
    siblings_dropped: NotRequired[int]
