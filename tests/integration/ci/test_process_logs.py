"""The logs that a failed process test leaves, checked in a nested pytest run."""

import re
from pathlib import Path

from tests.support.nested_pytest import run_pytest

SOURCE = """
from tests.dataplane.replication_group import ReplicationGroup, spec_of
from tests.dataplane.servers import NEWEST

@pytest.fixture(scope="class")
def group():
    with ReplicationGroup(spec_of(0), NEWEST) as created:
        created.start()
        yield created

class TestSharedServer:
    def test_passes(self, group): pass
    def test_fails_while_the_server_runs(self, group): assert False

def test_fails_after_the_files_are_deleted():
    with ReplicationGroup(spec_of(0), NEWEST) as created:
        created.start()
        assert False

def test_fails_without_a_server(): assert False
"""


def test_only_failed_tests_keep_their_own_logs_with_stack_traces(tmp_path: Path) -> None:
    result = run_pytest(tmp_path, SOURCE)
    assert "3 failed, 2 passed" in result.stdout, result.stdout
    folders = {Path(folder) for folder in re.findall(r"The logs are saved in (\S+)", result.stdout)}
    assert len(folders) == 2
    assert folders == set((tmp_path / "tests/.results/logs").iterdir())
    for folder in folders:
        (log,) = folder.iterdir()
        assert "s0-0" in log.name
        assert "Ready to accept connections" in log.read_text()
        assert "STACK TRACE" in log.read_text()
