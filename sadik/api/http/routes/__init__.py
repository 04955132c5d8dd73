"""The handlers of the endpoints in ``endpoints.py``, in the ``*_routes`` modules, and what they build on.

A handler's docstring is public: it is the summary and the description of its OpenAPI operation.
"""
