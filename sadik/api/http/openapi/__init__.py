"""The OpenAPI document, and the types of the JSON documents that it describes."""
