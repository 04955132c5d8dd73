"""Compresses the frames of a turn with zstd, for a node in another site behind a slow link.

``mailbox.py`` compresses, and ``link.py`` decompresses. Values that are already compressed or encrypted do
not shrink. After such a turn, compression is skipped for a number of turns that doubles each time.
"""

from __future__ import annotations

from functools import cache
from typing import Any, Final

from sadik.comms.messages import Kind
from sadik.errors import ProtocolError
from sadik.kernels import frames

SLOW_NS: Final = 2_000_000
"""Links with a shorter round trip are not compressed: between racks, bytes cost less than CPU time."""
LEAST_BYTES: Final = 512
"""Fewer bytes are sent uncompressed, because they fit into one network packet."""
_RATIO_MAX: Final = 0.9
"""Compression is worthwhile if it shrinks the data to this fraction or less."""
_BACKOFF_TURNS_MAX: Final = 1024


@cache
def _zstandard() -> tuple[Any, Any, Any]:
    """Load zstd, a compressor and a decompressor lazily. A node without remote sites saves their memory."""
    import zstandard

    return zstandard, zstandard.ZstdCompressor(level=1), zstandard.ZstdDecompressor()


class Compression:
    """Compresses the output of one link, and backs off while the data does not shrink."""

    def __init__(self) -> None:
        self._backoff_turns = 1
        self._turns_to_skip = 0

    def pack(self, data: bytes, bytes_max: int) -> bytes:
        """Return a turn's frames as one compressed frame, or unchanged if compression does not pay."""
        if not LEAST_BYTES <= len(data) <= bytes_max:
            return data
        if self._turns_to_skip:
            self._turns_to_skip -= 1
            return data
        _, compressor, _ = _zstandard()
        packed = compressor.compress(data)
        if len(packed) > _RATIO_MAX * len(data):
            self._turns_to_skip, self._backoff_turns = (
                self._backoff_turns,
                min(2 * self._backoff_turns, _BACKOFF_TURNS_MAX),
            )
            return data
        self._backoff_turns = 1
        return frames.encode(Kind.COMPRESSED, 0, (packed,))


def unpacked(message: frames.Frame, bytes_max: int) -> list[frames.Frame]:
    """Return the messages in a compressed frame. Any other message is returned as it is.

    Args:
        bytes_max: The largest size after decompression.
    Raises:
        ProtocolError: The frame is malformed, too large, or holds another compressed frame.
    """
    if message.kind != Kind.COMPRESSED:
        return [message]
    zstandard, _, decompressor = _zstandard()
    try:
        size = zstandard.frame_content_size(message.payload)
        if not 0 <= size <= bytes_max:
            raise ProtocolError(f"a compressed frame expands to {size} bytes, but the limit is {bytes_max}")
        data = decompressor.decompress(message.payload)
    except zstandard.ZstdError as error:
        raise ProtocolError(f"cannot decompress frame: {error}") from None
    reader = frames.Reader(bytes_max)
    unpacked_frames = reader.feed(data)
    if reader.held_bytes or any(frame.kind == Kind.COMPRESSED for frame in unpacked_frames):
        raise ProtocolError("invalid compressed frame: contains a truncated or nested frame")
    return unpacked_frames
