"""A resolver for shopping carts, as in section 4.4 of the Dynamo paper."""


def cart(values: list[bytes]) -> bytes:
    """The union of carts such as ``b"milk, bread"``. No added item is lost, but a removed one may return."""
    items = {item.strip() for value in values for item in value.split(b",")}
    return b", ".join(sorted(items - {b""}))
