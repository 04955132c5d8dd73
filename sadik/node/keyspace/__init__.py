"""Operations on whole buckets: listing their keys, pausing their writes, and changing their properties."""
