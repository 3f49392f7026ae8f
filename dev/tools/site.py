"""The command behind `make site`, which builds the documentation into `build/site` with Zensical.

The pages are written to be read in the repository, and link to files outside `docs/`. So the site is built from a copy
that has the repository's layout. Its navigation follows the index pages, and the API reference comes from docstrings.
"""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import yaml

ROOT = Path(__file__).parents[2]
BUILD = ROOT / "build"
PAGES = BUILD / "pages"
API_PAGE = "api.md"
API = (
    "valkey_components.ValkeyCluster",
    "valkey_components.ValkeyFailover",
    "valkey_components.ValkeyReplica",
    "valkey_components.ValkeySentinel",
    "valkey_components.base.ValkeyInstance",
    "valkey_components.replication.ValkeyReplicationGroup",
    "valkey_components.ManagedProvider",
    "valkeyctl.providers.Connection",
    "valkey_components.Namespace",
    "valkey_components.create_instance",
    "valkey_components.create_instances",
)

_LINK = re.compile(r"\]\(([\w./-]+)[#)]")
_INDEX_ROW = re.compile(r"^\| ?([^|]*?) \| \[(.+?)\]\((.+?)\)", re.MULTILINE)
_CODE_OR_LIST_ITEM = re.compile(r"^```(?s:.*?)^```|^(\d\. |- ).*\n(?:(?: .*)?\n)*", re.MULTILINE)

Navigation = list["str | dict[str, str | Navigation]"]


def copy_pages(start: Path) -> set[str]:
    """Copy `start` and every file that its links lead to, directly or not. Return the paths of the Markdown files."""
    pending = [start]
    seen = {start}
    while pending:
        file = pending.pop()
        copy = PAGES / file.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        text = file.read_text()
        is_page = file.suffix == ".md"
        copy.write_text(with_wide_indents(text) if is_page else text)
        targets = _LINK.findall(text) if is_page else []
        paths = {(file.parent / target).resolve() for target in targets}
        found = {path for path in paths if path.is_file()} - seen
        pending = [*pending, *found]
        seen = seen | found
    return {str(file.relative_to(ROOT)) for file in seen if file.suffix == ".md"}


def with_wide_indents(page: str) -> str:
    """Indent the contents of list items by four spaces, which Python-Markdown requires and CommonMark does not."""
    return _CODE_OR_LIST_ITEM.sub(_widen_indent, page)


def _widen_indent(item: re.Match[str]) -> str:
    marker = item[1]
    if not marker:  # A code block.
        return item[0]
    indent = " " * (5 - len(marker))
    return item[0].replace("\n ", f"\n{indent}")


def sections(folder: str) -> Navigation:
    """Return the index page of `folder`, and a section for each group of rows in its table."""
    groups: list[tuple[str, Navigation]] = []
    for group, title, page in _INDEX_ROW.findall((ROOT / folder / "README.md").read_text()):
        if group:
            groups.append((group, []))
        groups[-1][1].append({title.replace("`", ""): folder + page})
    return [{"Overview": f"{folder}README.md"}, *({group: pages} for group, pages in groups)]


def main() -> int:
    """Build the site. Fail for a page that the navigation lacks, a broken link, or a warning about a docstring."""
    shutil.rmtree(PAGES, ignore_errors=True)
    pages = copy_pages(ROOT / "README.md") | {str(page.relative_to(ROOT)) for page in ROOT.glob("docs/**/*.md")}
    intro = "# Components\n\nThe [stack config reference](docs/reference/stack-config.md) describes their arguments.\n"
    (PAGES / API_PAGE).write_text(intro + "".join(f"\n::: {name}\n" for name in API))

    config = yaml.safe_load((ROOT / "dev/tools/site.yml").read_text())
    for entry in config["nav"]:
        entry.update({title: sections(value) for title, value in entry.items() if str(value).endswith("/")})
    if missing := sorted(page for page in pages if page not in str(config["nav"])):
        sys.exit(
            f"error: the navigation lacks {', '.join(missing)}\n  fix:   list it in its index or dev/tools/site.yml"
        )
    (BUILD / "mkdocs.yml").write_text(yaml.safe_dump(config, sort_keys=False))
    return subprocess.run(
        [sys.executable, "-m", "zensical", "build", "--clean", "--strict"], cwd=BUILD, check=False
    ).returncode


if __name__ == "__main__":
    sys.exit(main())
