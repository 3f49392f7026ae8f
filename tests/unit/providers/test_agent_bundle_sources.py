"""Tests of how the agent bundle's modules are selected and stripped."""

from pathlib import Path

import pytest

from valkeyctl.providers.bundle.sources import collect, strip


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ('"""Module."""\n\n# Comment.\nx = 1  # it\'s one (\n"""Attribute."""\n', "x = 1"),
        ('def f():\n    r"""One "two" \\""".\n\n    # Three.\n    """\n    return 1\n', "def f():\n    return 1"),
        ("class A:\n    'Doc.'\nclass B:\n    '''Doc.'''", "class A: pass\nclass B: pass"),
        ("x = [  # one\n    # two\n\n    'item'\n]\n", "x = [\n    'item'\n]"),
        ("\ufeffx = '''a\r\nb'''\r\n", "x = '''a\nb'''"),
    ],
    ids=["module", "function", "empty blocks", "brackets", "BOM and CRLF"],
)
def test_strip_removes_docstrings_comments_and_blank_lines(tmp_path: Path, source: str, expected: str) -> None:
    (tmp_path / "module.py").write_bytes(source.encode())
    assert strip(tmp_path / "module.py") == expected


@pytest.mark.parametrize(
    "source",
    [
        'x = """text  \n\n# not a comment (\n"""',
        """x = f"{y['#']!r:#>{width}} {{ é" + f'{z=}'""",
        'f"{side_effect()}"',
        '"a".join(items)',
        'x = \\\n    "continued"',
        r"x = '\\', '#', r'\'#'",
    ],
)
def test_strip_leaves_code_and_strings_unchanged(tmp_path: Path, source: str) -> None:
    (tmp_path / "module.py").write_bytes(source.encode())
    assert strip(tmp_path / "module.py") == source


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("import os, app.a as alias", {"a"}),
        ("from app import (\n    a,\n    B,\n)", {"a"}),
        ("def f():\n    from app.b import name", {"b"}),
        ("from .sub import c", {"sub/__init__", "sub/c", "b"}),
        ("import app.sub.c", {"sub/__init__", "sub/c", "b"}),
        ("if TYPE_CHECKING:\n    if x:\n        import app.a\nelse:\n    import app.b", {"b"}),
        ("if TYPE_CHECKING:\n    import app.a\ndef __getattr__(name): ...", {"a"}),
        ('x = """\nimport app.a\n"""\n# import app.b', set()),
    ],
    ids=["import", "from", "lazy", "relative", "parent packages", "typing only", "lazy exports", "not code"],
)
def test_collect_follows_run_time_imports(tmp_path: Path, source: str, expected: set[str]) -> None:
    files = {"__init__": "", "main": source, "a": "import app.main", "b": "", "sub/__init__": ""}
    files["sub/c"] = "from .. import b"
    (tmp_path / "sub").mkdir()
    for name, text in files.items():
        (tmp_path / f"{name}.py").write_text(text)
    assert set(collect("app.main", {"app": tmp_path})) == {f"app/{name}.py" for name in {"__init__", "main", *expected}}
