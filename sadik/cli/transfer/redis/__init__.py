"""Import from Redis and export to Redis: servers, RDB files, and their values as lines of JSON."""
