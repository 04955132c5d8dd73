"""Operations on all keys of a bucket: listing, counting, flushing and pausing writes."""
