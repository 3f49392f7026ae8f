"""Checks that the paths in docs/architecture.md, and the docstrings that bridge a string to code, lead to that code."""

import ast
import re
from pathlib import Path

import pytest

CHECKOUT = Path(__file__).parents[2]
COMPONENTS = CHECKOUT / "components"
PAGE = CHECKOUT / "docs" / "architecture.md"
#: The heading of each path, and the text that its last numbered step must lead to.
PATHS = {
    "A StatefulSet is declared": "OnDelete",
    "Slots are assigned": "ADDSLOTSRANGE",
    "A dead primary is replaced": "DesiredEndpoints",
}

CODE_LINK = re.compile(r"\[`([\w.]+)`\]\((\S+?\.py)\)")
NUMBERED_STEP = re.compile(rf"^\d+\. {CODE_LINK.pattern}", re.MULTILINE)
DOCSTRING_LINK = re.compile(r"`([\w.]+)` in `(valkeyctl/[\w/]+\.py)`")
PROVIDER_REFERENCE = re.compile(r'ProviderReference\("(\w+):(\w+)"\)')
Definition = ast.FunctionDef | ast.ClassDef


def section(heading: str) -> str:
    return PAGE.read_text().split(f"### {heading}\n")[1].split("\n#")[0]


def definition(file: Path, name: str) -> ast.AST:
    """Return the function, class or `Class.method` in `file`. Fail if there is none."""
    node: ast.AST = ast.parse(file.read_text())
    for part in name.split("."):
        found = [child for child in ast.iter_child_nodes(node) if isinstance(child, Definition) and child.name == part]
        assert found, f"{file.name} does not define {name}"
        node = found[0]
    return node


def words_reached(file: Path, name: str) -> set[str]:
    """Return the words in a definition, and in those of the same file that it names, directly or not."""
    unvisited = [node for node in ast.walk(ast.parse(file.read_text())) if isinstance(node, Definition)]
    reached = [definition(file, name)]
    words = set[str]()
    while reached:
        words |= {word for node in reached for word in re.findall(r"\w+", ast.unparse(node))}
        reached = [node for node in unvisited if node.name in words]
        unvisited = [node for node in unvisited if node not in reached]
    return words


@pytest.mark.parametrize("heading", PATHS)
def test_each_link_is_defined_in_its_file_and_follows_from_the_earlier_ones(heading: str) -> None:
    links = [(name, target) for name, target in CODE_LINK.findall(section(heading)) if name != "__main__.py"]
    known = {links[0][0]}
    for name, target in links:
        assert name.rpartition(".")[2] in known, f"no earlier step names {name}"
        known |= words_reached(PAGE.parent / target, name)


@pytest.mark.parametrize(("heading", "result"), PATHS.items())
def test_last_step_has_the_result(heading: str, result: str) -> None:
    name, target = NUMBERED_STEP.findall(section(heading))[-1]
    assert result in words_reached(PAGE.parent / target, name)


def test_at_most_ten_files_lead_to_the_assignment_of_slots() -> None:
    files = {target for _, target in NUMBERED_STEP.findall(section("Slots are assigned"))}
    assert len({"__main__.py", *files}) <= 10


def test_links_in_docstrings_lead_to_a_definition() -> None:
    links = {link for file in COMPONENTS.rglob("*.py") for link in DOCSTRING_LINK.findall(file.read_text())}
    assert ("main", "valkeyctl/agent/main.py") in links
    for name, target in links:
        definition(COMPONENTS / target, name)


def test_each_dynamic_resource_links_to_its_provider() -> None:
    for file in (COMPONENTS / "valkeyctl" / "providers" / "resources").glob("*.py"):
        text = file.read_text()
        providers = [(name, f"valkeyctl/providers/{module}.py") for module, name in PROVIDER_REFERENCE.findall(text)]
        assert DOCSTRING_LINK.findall(text) == providers
