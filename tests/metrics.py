"""Parsing of scraped Prometheus metrics."""

from __future__ import annotations

from urllib.request import ProxyHandler, build_opener

from prometheus_client.parser import text_string_to_metric_families


class Scrape:
    """The samples of one response in the text format."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.samples = [sample for family in text_string_to_metric_families(text) for sample in family.samples]

    def values(self, name: str, **labels: str) -> list[float]:
        """Return the values of the series that have this name and at least these labels."""
        return [one.value for one in self.samples if one.name == name and labels.items() <= one.labels.items()]

    def value(self, name: str, **labels: str) -> float:
        """Return the value of the only such series."""
        values = self.values(name, **labels)
        assert len(values) == 1, f"{name} {labels} has the values {values}"
        return values[0]


def scrape(address: str, port: int) -> Scrape:
    """Scrape an endpoint. Raises OSError."""
    with build_opener(ProxyHandler({})).open(f"http://{address}:{port}/metrics", timeout=10) as response:
        return Scrape(response.read().decode())
