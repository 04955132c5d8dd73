"""Generates the OpenAPI document from the table in ``endpoints.py``."""
