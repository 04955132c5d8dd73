"""Parsing of hand-written JSON documents with bucket properties."""

from __future__ import annotations

import codecs

import msgspec
import pytest

from sadik.errors import InvalidRequest
from sadik.node.buckets.property_documents import decode_document, decode_properties
from sadik.node.buckets.registry import BucketProperties


def test_json_may_have_a_byte_order_mark_or_be_utf16():
    """Editors add byte order marks, and PowerShell writes UTF-16."""
    document = b'{"content_type": "a/b"}'
    kind = msgspec.defstruct("Kind", [("content_type", str)])
    for body in (document, codecs.BOM_UTF8 + document, document.decode().encode("utf-16")):
        assert decode_document(body, kind, "no kind").content_type == "a/b"
    with pytest.raises(InvalidRequest, match=r"^no kind: the document is empty$"):
        decode_document(b"\n", kind, "no kind")


@pytest.mark.parametrize(
    ("text", "fields"),
    [
        ('{"w": "2", "lww": "true", "n": {"ams": "2"}}', {"w": 2, "lww": True, "n": "ams=2"}),
        ('{"r": "local", "n": "5"}', {"r": "local", "n": 5}),
        ('{"ttl_ms": "10 s", "bytes_max": "1.5GiB"}', {"ttl_ms": 10_000, "bytes_max": 3 << 29}),
        ('{"ttl_ms": "5000"}', {"ttl_ms": 5000}),
    ],
)
def test_properties_accept_quoted_numbers_and_units(text, fields):
    assert decode_properties(text.encode()) == BucketProperties(**fields)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('{"w": "two"}', "w cannot be 'two'"),
        ('{"lww": "yes"}', "lww must be true or false"),
        ('{"siblings_max": 1.5}', "siblings_max must be a whole number"),
        ('{"ttl_ms": "soon"}', r"ttl_ms must be 1 to 3650d \(milliseconds\), not 'soon'"),
        ('{"bytes_max": "1GB"}', "write 1GiB, or 1000000000 for powers of 1000"),
        ("{'w': 2}", "JSON needs double quotes around names"),
        ("[3]", "it must be an object in braces, not a list"),
        ('{"w": 2', "it ends too early"),
        ('{"W": 2}', "unknown field `W`"),
    ],
)
def test_invalid_properties_get_readable_errors(text, reason):
    with pytest.raises(InvalidRequest, match=f"^invalid bucket properties: .*{reason}$"):
        decode_properties(text.encode())
