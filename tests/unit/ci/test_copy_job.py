"""The Job that copies data is let into the namespaces that `up` makes, and mounts what it names."""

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


def test_it_meets_the_restricted_standard() -> None:
    rule = BY_NAME["pod-security"]
    job = Resource("urn:job", "kubernetes:batch/v1:Job", "copy-data", JOB)
    context = Context({}, dict)
    assert list(evaluate(rule, job, rule.params({"scope": "all"}), context)) == []
    loose = {**JOB, "spec": {"template": {"spec": {**POD, "securityContext": {}}}}}
    assert list(evaluate(rule, Resource(job.urn, job.type, job.name, loose), rule.params({"scope": "all"}), context))


def test_what_it_names_is_there() -> None:
    (container,) = POD["containers"]
    mounts = {mount["mountPath"] for mount in container["volumeMounts"]}
    files = [word for word in container["args"] if word.startswith("/")]
    assert {str(Path(file).parent) for file in files} <= mounts
    assert "/script/copy_data.py" in container["command"][2]
    assert (
        "kubectl -n valkey create configmap copy-data --from-file=examples/copy/copy_data.py"
        in (CHECKOUT / "docs" / "how-to" / "copy-data.md").read_text()
    )


def test_it_installs_what_the_tests_run_with_and_nothing_else() -> None:
    """It holds the passwords of two instances."""
    command = POD["containers"][0]["command"][2]
    (pinned,) = re.findall(r"valkey==[\d.]+(?: --hash=sha256:[0-9a-f]{64})+", command)
    constraints = (CHECKOUT / "constraints.txt").read_text().replace(" \\\n   ", "")
    assert f"\n{pinned}\n" in constraints
    assert "--require-hashes" in command
