"""Extraction of the code blocks in the documentation, so that tests run the text that a user copies."""

import re
import textwrap
from pathlib import Path

_CHECKOUT = Path(__file__).parents[2]


def code_blocks(page: str, language: str, heading: str = "") -> list[str]:
    """Return the code blocks in `language` after `heading`, or those of the whole page, without their indentation."""
    text = (_CHECKOUT / page).read_text()
    if heading:
        text = text.partition(f"# {heading}\n")[2]
    return [textwrap.dedent(block) for block in re.findall(rf"```{language}\n(.*?) *```", text, re.DOTALL)]


def code_block(page: str, heading: str, language: str) -> str:
    """Return the first code block in `language` after `heading`."""
    return code_blocks(page, language, heading)[0]
