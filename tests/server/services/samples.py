"""Reads metrics with Prometheus' own parser."""

import re

from prometheus_client.parser import text_string_to_metric_families


def samples(exposed: str) -> dict[tuple[str, tuple[tuple[str, str], ...]], float]:
    """By (name, labels), as Prometheus would store them.

    Types are hidden from the client library's parser, which appends ``_total`` to counters.
    """
    untyped = re.sub(r"^(# TYPE \S+) \w+$", r"\1 untyped", exposed, flags=re.MULTILINE)
    return {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(untyped)
        for sample in family.samples
    }
