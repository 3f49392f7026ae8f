"""A runner for the dry run of a configuration against the fake API server."""

from tests.unit.kube.fake_api import FakeApi
from tests.unit.providers.instance import props
from valkeyctl.dataplane.operation import SILENT, Operation
from valkeyctl.operations.inputs.change import parse_preflight
from valkeyctl.operations.steps.config.dry_run import run_dry_run_job
from valkeyctl.operations.steps.config.dry_run_job import DryRunResult

GOOD = 'cluster-enabled "yes"\nproc-title-template "$(HOME) $$ {title}"\nappendonly "yes"\n'


def dry_run(fake: FakeApi, text: str = GOOD, operation: Operation = SILENT) -> DryRunResult:
    return run_dry_run_job(parse_preflight(props(fake)), "valkey/valkey:9.1.2", text, "", operation)
