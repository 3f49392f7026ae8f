"""What a stopped server left, read with the settings of one moment; what can't be read isn't taken for nothing."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.unit.agent.fakes import make_environment
from valkeyctl.agent.config.files import AppliedConfig
from valkeyctl.agent.failover.cluster_startup import DEFAULT_TIMEOUTS
from valkeyctl.agent.self_report import ServerFiles
from valkeyctl.dataplane.candidates import DataKind


def with_log(folder: Path) -> None:
    log = folder / "data" / "appendonlydir"
    log.mkdir()
    (log / "appendonly.aof.1.incr.aof").write_text("*1\r\n")
    (log / "appendonly.aof.manifest").write_text("file appendonly.aof.1.incr.aof seq 1 type i\n")


def test_a_log_is_found_by_the_settings_that_the_server_is_started_with(tmp_path: Path) -> None:
    environment = make_environment(tmp_path)
    with_log(tmp_path)
    assert ServerFiles(environment).status_on_disk().data.kind is DataKind.NONE
    (environment.config / "valkey.conf").write_text("appendonly yes\ncluster-node-timeout 15000\n")
    assert ServerFiles(environment).status_on_disk().data.kind is DataKind.AOF
    assert ServerFiles(environment).startup_rules().absent_s == 35.0


@pytest.mark.parametrize(
    ("settings", "refuses"),
    [
        ('save ""\n', False),
        ("save 3600 1\n", True),
        ('save 3600 1\nstop-writes-on-bgsave-error "yes"\n', True),
        ('save 3600 1\nstop-writes-on-bgsave-error "no"\n', False),
    ],
)
def test_a_failed_snapshot_counts_where_writes_are_refused_for_it(
    tmp_path: Path, settings: str, *, refuses: bool
) -> None:
    environment = make_environment(tmp_path)
    (environment.config / "live.conf").write_text(settings)
    assert ServerFiles(environment).stops_writes_on_save_error() is refuses


@pytest.mark.parametrize("missing", ["valkey.conf", "live.conf"])
def test_settings_that_can_not_be_read_do_not_make_a_disk_empty(tmp_path: Path, missing: str) -> None:
    """A mount that is being swapped: its log would be told to be nothing, and a replica take over with less."""
    environment = make_environment(tmp_path)
    with_log(tmp_path)
    (environment.config / missing).unlink()
    with pytest.raises(OSError, match=missing):
        ServerFiles(environment).status_on_disk()
    assert ServerFiles(environment).startup_rules() == DEFAULT_TIMEOUTS


def test_a_new_pod_begins_with_settings_of_one_moment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    environment = make_environment(tmp_path)
    read, swaps = Path.read_bytes, [1]

    def read_and_swap(path: Path) -> bytes:
        found = read(path)
        if path.parent == environment.config and swaps:
            swaps.pop()
            for name in ("valkey.conf", "live.conf"):
                beside = tmp_path / name
                beside.write_text(f"# the new {name}\n")
                beside.replace(environment.config / name)
        return found

    monkeypatch.setattr(Path, "read_bytes", read_and_swap)
    kept = AppliedConfig(environment.run)
    kept.initialize(environment.config, environment.secret)
    assert (kept.base, kept.live) == ("# the new valkey.conf\n", "# the new live.conf\n")


def test_a_password_that_the_server_was_never_told_is_known_too(tmp_path: Path) -> None:
    """It is down, and the Secret has changed: by now the other members know no other."""
    environment = make_environment(tmp_path)
    AppliedConfig(environment.run).initialize(environment.config, environment.secret)
    (former,) = ServerFiles(environment).passwords()
    environment.secret.write_bytes(b"the new one")
    assert ServerFiles(environment).passwords() == (former, b"the new one")
