"""Requests on all keys of a bucket: list them, count them, flush them, and change their properties."""
