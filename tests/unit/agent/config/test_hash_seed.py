"""Which servers start with the instance's hash seed."""

from pathlib import Path

import pytest

from tests.unit.agent.fakes import make_environment
from valkeyctl.agent.config import render
from valkeyctl.agent.config.hash_seed import DIRECTIVE, VERSION_FILE
from valkeyctl.dataplane.auth.system_secret import HASH_SEED_KEY
from valkeyctl.dataplane.settings import read_directives


def seed_of(folder: Path, *, version: str = "9.1.5", value: str = "shared", base: str = "") -> str | None:
    folder.mkdir(exist_ok=True)
    environment = make_environment(folder)
    (environment.config / "valkey.conf").write_text(base)
    (environment.system_secret / HASH_SEED_KEY).write_text(value)
    (environment.run / VERSION_FILE).write_text(f"Valkey server v={version} sha=00000000:0 malloc=jemalloc-5.3.0")
    render.write(environment)
    return read_directives((environment.run / render.SERVER_FILE).read_text()).get(DIRECTIVE)


@pytest.mark.parametrize(
    ("version", "has_seed"),
    [("8.1.4", False), ("9.0.9", False), ("9.1.0", True), ("10.0.1", True), ("255.255.255", False), ("", False)],
)
def test_only_a_server_that_knows_the_directive_gets_it(tmp_path: Path, version: str, *, has_seed: bool) -> None:
    assert (seed_of(tmp_path, version=version) is not None) is has_seed


@pytest.mark.parametrize("own", ["mine", ""])
def test_seed_in_the_spec_wins(tmp_path: Path, own: str) -> None:
    assert seed_of(tmp_path, base=f'hash-seed "{own}"\n') == own


def test_seed_depends_on_the_secret_and_is_not_stored_on_disk(tmp_path: Path) -> None:
    first = seed_of(tmp_path / "first")
    assert first == seed_of(tmp_path / "second") != seed_of(tmp_path / "other", value="x\n" * 500)
    assert not any(DIRECTIVE in file.read_text() for file in (tmp_path / "first" / "run-kept").iterdir())
    assert seed_of(tmp_path / "missing", value="") is None
