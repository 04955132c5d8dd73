"""The size limits of a backup's files. A file is checked before it is opened."""

from __future__ import annotations

import os
import stat
from typing import Final

from sadik.errors import WrongFormat
from sadik.storage.manifest import MANIFEST_FILE
from sadik.storage.segment_file import SEGMENT_BYTES_LIMIT, segment_number

METADATA_BYTES_MAX: Final = 4 << 20
"""The limit of the small files. The largest is ``BACKUP``, with 250 bytes per process."""
MANIFEST_BYTES_MAX: Final = 256 << 20
"""A manifest reaches ``sadik backup`` inside one HTTP response, which has the same limit."""


def check_file(path: str) -> None:
    """Refuse a file that is too large for its kind, or that is a pipe or device. A missing file passes.

    Raises:
        WrongFormat: The file is refused.
        OSError: Its size cannot be read.
    """
    try:
        status = os.stat(path)
    except FileNotFoundError:
        return
    name = os.path.basename(path)
    if segment_number(name) is not None:
        bytes_max = SEGMENT_BYTES_LIMIT - 1
    else:
        bytes_max = MANIFEST_BYTES_MAX if name == MANIFEST_FILE else METADATA_BYTES_MAX
    if not stat.S_ISREG(status.st_mode):
        raise WrongFormat(f"{path} is not a regular file")
    if status.st_size > bytes_max:
        raise WrongFormat(f"{path} is too large: {status.st_size:,} bytes (limit {bytes_max:,})")
