"""The types of the JSON documents that handlers return. Later versions may add members to a document.

The OpenAPI document is generated from them: a class's name is the name of its schema, and its docstring is
the schema's description (``openapi/schemas.py``). So both are public.
"""
