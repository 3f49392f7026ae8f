"""The pages about clients match the recorded run of the libraries, and their programs."""

import json

from dev.tools.reference import clients
from tests.clients.libraries import LIBRARIES


def test_pages_are_up_to_date() -> None:
    for page in clients.PAGES:
        assert clients.page(page.read_text()) == page.read_text(), "run `make docs`"


def test_recorded_run_used_the_pinned_libraries() -> None:
    recorded = {row["library"]: row["version"] for row in json.loads(clients.RESULTS.read_text())}
    assert recorded == {library.name: library.version for library in LIBRARIES}, "see CONTRIBUTING.md"
