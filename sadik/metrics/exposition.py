"""Encodes metrics for a scrape, in the text format of Prometheus or in OpenMetrics."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from prometheus_client.core import Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from sadik.metrics.registry import Registry

_FAMILY: Final = re.compile(rb"^(?=# HELP )", re.MULTILINE)
_EOF_LINE: Final = b"# EOF\n"


def expose(
    registry: Registry, accept: str = "", labels: Mapping[str, str] | None = None
) -> tuple[bytes, str]:
    """Every metric as text, and its content type.

    Args:
        accept: The request's ``Accept`` header, empty when it has none.
        labels: Further labels of every sample.
    Cost: around twenty milliseconds per thousand samples, nearly all of it in prometheus_client.
    """
    encode, content_type = choose_encoder(accept)
    return encode(_LabellingCollector(registry, labels) if labels else registry.prometheus), content_type


class _LabellingCollector(Collector):
    def __init__(self, registry: Registry, labels: Mapping[str, str]) -> None:
        self._registry = registry
        self._labels = labels

    def collect(self) -> Iterator[Metric]:
        for family in self._registry.prometheus.collect():
            # Some collectors give the same object at every scrape.
            labelled = Metric(family.name, family.documentation, family.type, family.unit)
            labelled.samples = [
                sample._replace(labels={**sample.labels, **self._labels}) for sample in family.samples
            ]
            yield labelled


def merge_expositions(texts: Sequence[bytes]) -> bytes:
    """Merge the scrapes of several processes, so that each metric family appears once.

    The samples of different texts must differ in a label.
    """
    families: dict[bytes, list[bytes]] = {}
    for text in texts:
        for family in filter(None, _FAMILY.split(text.removesuffix(_EOF_LINE))):
            help_line, type_line, samples = family.split(b"\n", 2)
            families.setdefault(type_line, [b"%s\n%s\n" % (help_line, type_line)]).append(samples)
    end = _EOF_LINE if texts[0].endswith(_EOF_LINE) else b""
    return b"".join(part for parts in families.values() for part in parts) + end
