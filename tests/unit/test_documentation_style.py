"""Checks of the conventions that keep the documentation readable."""

import re
from pathlib import Path

CHECKOUT = Path(__file__).parents[2]
MAX_LINE_LENGTH = 200
#: As `wc -w` counts them, with code and tables.
MAX_README_WORDS = 900
#: A number with leading zeros, or one that does not follow a space.
OTHER_ADR_CITATION = re.compile(r"\bADR(?: 0|-?\d)")


def lines_of(*patterns: str) -> dict[str, str]:
    """Return the lines of the files that match the glob patterns, by `path:number`."""
    files = [file for pattern in patterns for file in sorted(CHECKOUT.glob(pattern))]
    assert files
    return {
        f"{file.relative_to(CHECKOUT)}:{number}": line
        for file in files
        for number, line in enumerate(file.read_text().splitlines(), start=1)
    }


def test_readme_and_guides_have_no_long_lines() -> None:
    lines = lines_of("README.md", "docs/how-to/*.md")
    too_long = [place for place, line in lines.items() if len(line) > MAX_LINE_LENGTH]
    assert too_long == [], "break the paragraph, or move the explanation from the cell to below its table"


def test_readme_is_short() -> None:
    words = (CHECKOUT / "README.md").read_text().split()
    assert len(words) <= MAX_README_WORDS, "move text to a page in docs/, and link to it"


def test_adrs_are_cited_by_their_plain_number() -> None:
    folders = ("components", "dev", "docs", "policies", "tests")
    lines = lines_of(
        "*.md", "*.py", *(f"{folder}/**/*.{suffix}" for folder in folders for suffix in ("md", "py", "sh"))
    )
    assert [place for place, line in lines.items() if OTHER_ADR_CITATION.search(line)] == [], 'write "ADR 15"'
