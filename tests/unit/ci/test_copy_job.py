"""The example Job that copies data between instances: Pod security, volume mounts and pinned dependencies."""

import re
from pathlib import Path
from typing import Any

import yaml

from policies.evaluate import evaluate
from policies.model import Context, Resource
from policies.rules import BY_NAME
from tests.unit.ci.test_examples import CHECKOUT

JOB: dict[str, Any] = yaml.safe_load((CHECKOUT / "examples" / "copy" / "job.yaml").read_text())
POD = JOB["spec"]["template"]["spec"]


def test_job_meets_restricted_pod_security_standard() -> None:
    rule = BY_NAME["pod-security"]
    job = Resource("urn:job", "kubernetes:batch/v1:Job", "copy-data", JOB)
    context = Context({}, dict)
    assert list(evaluate(rule, job, rule.params({"scope": "all"}), context)) == []
    insecure = {**JOB, "spec": {"template": {"spec": {**POD, "securityContext": {}}}}}
    assert list(evaluate(rule, Resource(job.urn, job.type, job.name, insecure), rule.params({"scope": "all"}), context))


def test_job_file_arguments_are_mounted_and_script_is_documented() -> None:
    (container,) = POD["containers"]
    mounts = {mount["mountPath"] for mount in container["volumeMounts"]}
    files = [argument for argument in container["args"] if argument.startswith("/")]
    assert {str(Path(file).parent) for file in files} <= mounts
    assert "/script/copy_data.py" in container["command"][2]
    assert (
        "kubectl -n valkey create configmap copy-data --from-file=examples/copy/copy_data.py"
        in (CHECKOUT / "docs" / "how-to" / "copy-data.md").read_text()
    )


def test_job_installs_pinned_client_with_hashes() -> None:
    """The Job has the passwords of two instances, so it must not install unverified packages."""
    command = POD["containers"][0]["command"][2]
    (pinned,) = re.findall(r"valkey==[\d.]+(?: --hash=sha256:[0-9a-f]{64})+", command)
    constraints = (CHECKOUT / "constraints.txt").read_text().replace(" \\\n   ", "")
    assert f"\n{pinned}\n" in constraints
    assert "--require-hashes" in command
