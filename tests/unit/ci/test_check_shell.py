"""The selection of the files that ShellCheck reads."""

import subprocess
from pathlib import Path

from dev.tools.check_shell import shell_scripts


def test_scripts_are_found_by_suffix_or_shebang_unless_git_ignores_them(tmp_path: Path) -> None:
    files = {
        ".gitignore": "ignored.sh\n",
        "ignored.sh": "#!/bin/sh\n",
        "program": "#!/usr/bin/env python3\n",
        "run": "#!/usr/bin/env bash\n",
        "sourced.sh": "a=1\n",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    subprocess.run(["git", "init", "--quiet"], cwd=tmp_path, check=True)
    subprocess.run(["git", "add", "run"], cwd=tmp_path, check=True)
    assert shell_scripts(tmp_path) == ["run", "sourced.sh"]
