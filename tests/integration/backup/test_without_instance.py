"""`valkeyctl backup list` and `verify` on a real bucket, when no Kubernetes cluster is left."""

import json
import os
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

from dev.local.toolchain import rclone
from tests.support.s3 import ACCESS_KEY_ID, BUCKET, SECRET_ACCESS_KEY, S3Server
from tests.unit.backup.stored_backups import store_of
from valkeyctl.backup.storage import CA_FILE_VARIABLE, DirectoryStorage
from valkeyctl.cli.main import app


def test_stack_config_or_destination_suffices(s3: S3Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = s3.bucket / "lost" / "sessions"
    prod, staging = store_of(DirectoryStorage(files), 2, "prod"), store_of(DirectoryStorage(files), 1, "staging")
    shared = {"bucket": BUCKET, "endpoint": s3.endpoint, "path": "removed", "credentialsSecret": {"name": "gone"}}
    config = {
        "valkey:kubernetes": {"namespace": "lost"},
        "valkey:defaults": {"backup": {"destination": {"s3": shared}}},
        "valkey:instances": {"sessions": {"backup": {"destination": {"s3": {"path": None}}}}},
    }
    monkeypatch.chdir(tmp_path)
    Path("stacks").mkdir()
    Path("stacks/Pulumi.prod.yaml").write_text(yaml.safe_dump({"config": config}))
    runner = CliRunner(
        env={
            "PATH": str(rclone.ensure().parent),
            "KUBECONFIG": os.devnull,
            "AWS_ACCESS_KEY_ID": ACCESS_KEY_ID,
            "AWS_SECRET_ACCESS_KEY": SECRET_ACCESS_KEY,
            "AWS_CA_BUNDLE": s3.variables().get(CA_FILE_VARIABLE),
        }
    )

    _, first, second = runner.invoke(app, "backup list sessions").stdout.split("\n\n")
    assert all(fact in first for fact in ("stack acme/valkey/prod", prod.name))
    assert all(fact in second for fact in ("stack acme/valkey/staging", staging.name))
    assert len(json.loads(runner.invoke(app, f"backup list --destination {files} --json").stdout)["backups"]) == 2

    assert "lost/sessions has no backup" in runner.invoke(app, "backup verify sessions").stderr

    monkeypatch.setenv("AWS_ENDPOINT_URL", s3.endpoint)
    verify = f"backup verify {prod.name} --destination s3://{BUCKET}/lost/sessions"
    assert f"checksums of backup {prod.name} match" in runner.invoke(app, verify).stdout
    (files / prod.name / "shard-0.rdb").write_bytes(b"damaged")
    result = runner.invoke(app, verify)
    assert (result.exit_code, "truncated" in result.stderr) == (1, True)
