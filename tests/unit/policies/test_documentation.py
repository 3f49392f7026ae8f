"""The generated part of policies/README.md matches the rules and profiles."""

import importlib.util
import re
from pathlib import Path
from types import ModuleType

from policies.rules import RULES

CHECKOUT = Path(__file__).parents[3]
PAGE = CHECKOUT / "policies" / "README.md"


def generator() -> ModuleType:
    spec = importlib.util.spec_from_file_location("policies_page", CHECKOUT / "docs" / "reference" / "policies.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def test_readme_is_up_to_date() -> None:
    assert generator().page(PAGE.read_text()) == PAGE.read_text()


def test_every_rule_links_to_a_heading() -> None:
    headings = re.findall(r"^### (.+)$", PAGE.read_text(), re.MULTILINE)
    for rule in RULES:
        file, _, anchor = rule.link.partition("#")
        assert CHECKOUT / file == PAGE
        assert anchor in headings
