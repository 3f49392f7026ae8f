"""Checks that links in Markdown files, and documentation paths in other files, point to existing files and headings."""

import os
import re
from collections import Counter
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

CHECKOUT = Path(__file__).parents[2]
TEXT_SUFFIXES = (".py", ".sh", ".yaml", ".yml", ".json")

FENCED_CODE = re.compile(r"^ *```.*?^ *```", re.MULTILINE | re.DOTALL)
INLINE_CODE = re.compile(r"(`+).+?\1")
HEADING = re.compile(r"^#{1,6} +(.+)$", re.MULTILINE)
LINK_TARGET = re.compile(r"\]\(([^)\s]+)[^)]*\)|^\[[^\]]+\]: +(\S+)", re.MULTILINE)
URL_SCHEME = re.compile(r"[a-z]+:")
#: A path from the repository root, such as `docs/ci.md#before-you-push`. The lookbehind excludes parts of URLs.
DOCUMENT_PATH = re.compile(r"(?<![\w/.-])(?:docs|policies|dev)/[\w/.-]+\.md(?:#[\w-]+)?")


def files(root: Path, suffixes: tuple[str, ...]) -> Iterator[Path]:
    """Yield the files with one of `suffixes`, except in hidden directories such as `.venv` and in build output."""
    for directory, subdirectories, names in os.walk(root):
        subdirectories[:] = sorted(name for name in subdirectories if not name.startswith(".") and name != "build")
        yield from (Path(directory, name) for name in sorted(names) if name.endswith(suffixes))


@cache
def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub generates for the headings of `page`. Repeated headings get `-1`, `-2`, ..."""
    headings = HEADING.findall(FENCED_CODE.sub("", page.read_text()))
    slugs = Counter(re.sub(r"[^\w -]", "", heading.strip().lower()).replace(" ", "-") for heading in headings)
    return {f"{slug}-{index}" if index else slug for slug, count in slugs.items() for index in range(count)}


def resolves(file: Path, anchor: str) -> bool:
    """Return whether `file` exists and, if it is a Markdown file and `anchor` is not empty, has that heading."""
    return file.exists() and (not anchor or file.suffix != ".md" or anchor in anchors(file))


def broken_links(page: Path) -> list[str]:
    """Return the relative link targets in `page` that do not resolve. Links in code are ignored."""
    prose = INLINE_CODE.sub("", FENCED_CODE.sub("", page.read_text()))
    broken: list[str] = []
    for inline, reference in LINK_TARGET.findall(prose):
        target = inline or reference
        path, _, anchor = target.partition("#")
        if not URL_SCHEME.match(target) and not resolves(page.parent / path if path else page, anchor):
            broken.append(target)
    return broken


def broken_document_paths(text: str, root: Path) -> list[str]:
    """Return the documentation paths in `text` that do not resolve relative to `root`."""
    targets = [(target, *target.partition("#")) for target in DOCUMENT_PATH.findall(text)]
    return [target for target, path, _, anchor in targets if not resolves(root / path, anchor)]


def test_markdown_links_resolve() -> None:
    pages = list(files(CHECKOUT, (".md",)))
    assert CHECKOUT / "docs" / "how-to" / "README.md" in pages
    assert [f"{page.relative_to(CHECKOUT)}: {link}" for page in pages for link in broken_links(page)] == []


def test_document_paths_in_messages_and_comments_resolve() -> None:
    sources = [file for file in files(CHECKOUT, TEXT_SUFFIXES) if not file.is_relative_to(CHECKOUT / "tests")]
    assert CHECKOUT / "__main__.py" in sources
    broken = [
        f"{file.relative_to(CHECKOUT)}: {path}"
        for file in sources
        for path in broken_document_paths(file.read_text(), CHECKOUT)
    ]
    assert broken == []


@pytest.mark.parametrize(
    ("text", "broken"),
    [
        ("[a](other.md) [b](other.md#the-tls-key-v91) [c](other.md#usage-1) [d](#title)", []),
        ("[a](https://example.com/missing.md) `[b](missing.md)`", []),
        ("[a](missing.md) [`b`](#missing)", ["missing.md", "#missing"]),
        ("[a](other.md#usage-2) [b](other.md#comment)", ["other.md#usage-2", "other.md#comment"]),
        ("[label]: missing.md", ["missing.md"]),
    ],
)
def test_broken_links_are_detected(tmp_path: Path, text: str, broken: list[str]) -> None:
    (tmp_path / "other.md").write_text("# The `tls` key (v9.1)\n## Usage\n## Usage\n```sh\n# comment\n```\n")
    page = tmp_path / "page.md"
    page.write_text(f"# Title\n{text}\n")
    assert broken_links(page) == broken


def test_broken_document_paths_are_detected(tmp_path: Path) -> None:
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs" / "ci.md").write_text("# Setup\n")
    text = "See docs/ci.md#setup, docs/ci.md#missing, docs/missing.md and https://example.com/docs/other.md."
    assert broken_document_paths(text, tmp_path) == ["docs/ci.md#missing", "docs/missing.md"]
