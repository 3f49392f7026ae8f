"""The generated part of policies/README.md matches the rules and profiles."""

import re
from pathlib import Path

from dev.tools.reference import policy_rules
from policies.rules import RULES

CHECKOUT = Path(__file__).parents[3]
PAGE = CHECKOUT / "policies" / "README.md"


def test_readme_is_up_to_date() -> None:
    assert policy_rules.page(PAGE.read_text()) == PAGE.read_text()


def test_every_rule_links_to_a_heading() -> None:
    headings = re.findall(r"^### (.+)$", PAGE.read_text(), re.MULTILINE)
    for rule in RULES:
        file, _, anchor = rule.link.partition("#")
        assert CHECKOUT / file == PAGE
        assert anchor in headings
