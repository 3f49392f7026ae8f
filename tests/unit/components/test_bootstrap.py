"""The `bootstrap` key: its validation, the Job's template, and the input of the assignment."""

import json
from typing import Any

import pulumi
import pytest

from tests.golden.render import record_config
from tests.support.specs import in_memory
from tests.unit.components.recording import Program, declare
from valkey_components.settings import parse
from valkeyctl.backup.main import _parser  # pyright: ignore[reportPrivateUsage]
from valkeyctl.kube.records.serialization import decode
from valkeyctl.operations.inputs.props import BootstrapSpec

BUCKET = {"s3": {"bucket": "backups", "credentialsSecret": {"name": "s3"}}}
SOURCE = {"host": "redis.legacy.svc"}


def declared(architecture: str = "replica", **spec: Any) -> Program:
    return declare(architecture, "carts", namespace="shop", **spec)


def job_pod(program: Program) -> dict[str, Any]:
    return program["CronJob carts-bootstrap"].inputs["spec"]["jobTemplate"]["spec"]["template"]["spec"]


@pytest.mark.parametrize(
    ("bootstrap", "fact"),
    [
        ({}, "exactly one of backup, rdb and source"),
        ({"backup": BUCKET, "source": SOURCE}, "exactly one of backup, rdb and source"),
        ({"backup": {}}, "has no backup.destination"),
        ({"backup": {"name": "../other", **BUCKET}}, "backup list"),
        ({"rdb": {"file": "dump.rdb"}}, "must have s3, azure, gcs or pvc"),
        ({"rdb": {"file": "../dump.rdb", **BUCKET}}, "relative path"),
        ({"rdb": {"file": "dump.rdb", "sha256": "abc", **BUCKET}}, "64 hexadecimal digits"),
        ({"source": {"host": "redis:6379"}}, "without a scheme"),
        ({"source": {"host": "redis://:hunter2@redis"}}, "without a scheme"),
        ({"source": {**SOURCE, "username": "reader"}}, "requires passwordSecret"),
        ({"source": {"follow": True}}, "requires host, or instance"),
        ({"source": {**SOURCE, "instance": "old"}}, "keep only follow beside it"),
        ({"source": {"instance": "old"}}, "must be another instance of this stack"),
        ({"source": {"instance": "carts"}}, "must be another instance of this stack"),
    ],
)
def test_invalid_spec_is_rejected(bootstrap: dict[str, Any], fact: str) -> None:
    (problem,), _ = parse({"valkey:instances": json.dumps(in_memory({"carts": {"bootstrap": bootstrap}}))})
    assert problem.startswith("valkey:instances.carts.bootstrap")
    assert fact in problem
    assert "hunter2" not in problem


def test_backup_and_bootstrap_cannot_have_different_workload_identities() -> None:
    def problems(role: str) -> list[str]:
        backup = {"schedule": "never", "destination": BUCKET, "serviceAccountAnnotations": {"role-arn": "writer"}}
        bootstrap = {"backup": {}, "serviceAccountAnnotations": {"role-arn": role}}
        return list(
            parse({"valkey:instances": json.dumps(in_memory({"carts": {"backup": backup, "bootstrap": bootstrap}}))})[0]
        )

    (problem,) = problems("reader")
    assert "bootstrap.serviceAccountAnnotations" in problem
    assert "share one ServiceAccount" in problem
    assert problems("writer") == []


def test_instance_name_must_leave_room_for_the_cron_job() -> None:
    (problem,), _ = parse({"valkey:instances": json.dumps(in_memory({"c" * 43: {"bootstrap": {"source": SOURCE}}}))})
    assert "shorter instance name" in problem


@pytest.mark.parametrize(("architecture", "kind"), [("cluster", "SlotAssignment"), ("failover", "PrimaryAssignment")])
def test_backup_is_read_from_the_own_destination_without_changing_the_servers(architecture: str, kind: str) -> None:
    program = declared(architecture, backup={"schedule": "never", "destination": BUCKET}, bootstrap={"backup": {}})
    assignment = f"{kind} carts"
    spec = decode(BootstrapSpec, program[assignment].inputs["bootstrap"]).in_namespace("shop")
    assert spec.bucket is not None
    assert spec.origin == "the latest backup in s3://backups/shop/carts"
    assert spec.bucket.variables["STORAGE_URL"] == "s3://backups/shop/carts"
    assert "CronJob carts-bootstrap" in program.below(assignment)
    assert program["CronJob carts-bootstrap"].inputs["spec"]["suspend"] is True
    args = _parser().parse_args(job_pod(program)["containers"][0]["args"])
    assert (args.backup, args.origin.replace("$(POD_NAMESPACE)", "shop")) == ("latest", spec.origin)
    assert program["StatefulSet carts-s0"].inputs == declared(architecture)["StatefulSet carts-s0"].inputs


def test_job_gets_the_option_for_a_relaxed_version_check() -> None:
    pod = job_pod(declared(bootstrap={"source": SOURCE}, config={"rdb-version-check": "Relaxed"}))
    assert _parser().parse_args(pod["containers"][0]["args"]).relaxed_version_check


def test_rdb_file_is_read_from_the_root_of_a_read_only_volume() -> None:
    rdb = {"file": "dump.rdb", "sha256": "AB" * 32, "pvc": {"claimName": "imports"}}
    pod = job_pod(declared(bootstrap={"rdb": rdb, "scratchResources": {"limits": {"memory": "8Gi"}}}))
    args = _parser().parse_args(pod["containers"][0]["args"])
    assert (args.origin, args.rdb, args.sha256) == ("pvc://imports/dump.rdb", "dump.rdb", "ab" * 32)
    assert {"name": "STORAGE_URL", "value": "/backups"} in pod["containers"][0]["env"]
    assert {"claimName": "imports", "readOnly": True} in [one.get("persistentVolumeClaim") for one in pod["volumes"]]
    assert pod["initContainers"][-1]["resources"]["limits"] == {"memory": "8Gi"}


def test_source_secrets_are_mounted_as_files() -> None:
    tls = {"caSecret": {"name": "ca"}, "certificateSecret": "client", "serverName": "redis"}
    source = {**SOURCE, "port": 6380, "username": "reader", "passwordSecret": {"name": "old", "key": "pw"}, "tls": tls}
    pod = job_pod(declared(bootstrap={"source": source}))
    args = _parser().parse_args(pod["containers"][0]["args"])
    assert (args.source, args.source_port, args.source_user) == ("redis.legacy.svc", 6380, "reader")
    assert (args.source_tls, args.source_server_name) == (True, "redis")
    secrets = [one["secret"] for one in pod["volumes"][-1]["projected"]["sources"]]
    assert {item["path"]: (secret["name"], item["key"]) for secret in secrets for item in secret["items"]} == {
        "password": ("old", "pw"),
        "ca.crt": ("ca", "ca.crt"),
        "tls.crt": ("client", "tls.crt"),
        "tls.key": ("client", "tls.key"),
    }
    assert "initContainers" not in pod


def test_followed_source_adds_only_objects_that_outlive_the_cutover() -> None:
    tls = {"caSecret": {"name": "ca"}, "certificateSecret": "client"}
    source = {**SOURCE, "port": 6380, "passwordSecret": {"name": "old"}, "tls": tls, "follow": True}
    networking = {"policy": {"egress": True}}
    following, after = declared(bootstrap={"source": source}, networking=networking), declared(networking=networking)
    added = {resource.label for resource in following} - {resource.label for resource in after}
    policies = {f"NetworkPolicy carts-{name}" for name in ("source", "bootstrap", "bootstrap-target")}
    assert {"CronJob carts-bootstrap", "Role carts-source", *policies} <= added
    assert decode(BootstrapSpec, following["PrimaryAssignment carts"].inputs["bootstrap"]).follow
    assert _parser().parse_args(job_pod(following)["containers"][0]["args"]).follow
    assert added <= following.below("PrimaryAssignment carts")
    for resource in after:
        if resource.type.startswith("kubernetes:"):
            assert following[resource.label].inputs == resource.inputs
    assert [rule["resourceNames"] for rule in following["Role carts-source"].inputs["rules"]] == [
        ["ca", "client", "old"]
    ]
    *own, to_source = following["NetworkPolicy carts-source"].inputs["spec"]["egress"]
    assert own == after["NetworkPolicy carts"].inputs["spec"]["egress"]
    assert [port["port"] for port in to_source["ports"]] == [6379, 6380]
    assert not following["PrimaryAssignment carts"].inputs.get("source")


@pytest.mark.parametrize("has_policy", [True, False])
def test_instance_of_the_stack_is_a_source_with_one_line(*, has_policy: bool) -> None:
    networking = {"tls": {"certificate": {"secretName": "old-tls"}}, "policy": {"enabled": has_policy}}
    instances = {
        "carts": {"bootstrap": {"source": {"instance": "old", "follow": True}}},
        "old": {"architecture": "replica", "networking": networking},
    }
    program = record_config({"valkey:instances": in_memory(instances)})
    pod = job_pod(program)
    args = _parser().parse_args(pod["containers"][0]["args"])
    assert (args.source, args.source_user, args.source_instance, args.source_tls) == ("old-rw", "_backup", "old", True)
    assert args.source_server_name.startswith("old-s0-0.old-headless.$(POD_NAMESPACE).svc")
    (secrets,) = (volume["projected"]["sources"] for volume in pod["volumes"] if volume["name"] == "job-source")
    assert {one["secret"]["name"] for one in secrets} == {"old-system", "old-tls"}
    # A policy of its own would cut a source that has none off from its clients.
    assert ("NetworkPolicy carts-bootstrap-source" in {resource.label for resource in program}) == has_policy
    assert "PrimaryAssignment old" in program.below("SlotAssignment carts")


def test_component_refuses_a_source_instance_that_it_cannot_see() -> None:
    with pytest.raises(pulumi.RunError, match="create_instances"):
        declared(bootstrap={"source": {"instance": "old"}})


@pytest.mark.parametrize(
    ("spec", "fact"),
    [
        ({"architecture": "cluster"}, "frequent backups"),
        ({"bootstrap": {"source": SOURCE}}, "remove bootstrap"),
        ({"standby": {"source": SOURCE, "promotionToken": "id:1"}}, "requires enabled: false"),
        ({"switchover": {"token": "now"}}, "which a standby lacks"),
        ({"paused": True, "persistence": {"size": "1Gi"}}, "carts.paused = true: requires a primary"),
        ({"standby": None, "bootstrap": {"source": {**SOURCE, "follow": True}}, "primary": 1}, "source.follow lacks"),
    ],
)
def test_invalid_standby_or_follower_is_rejected(spec: dict[str, Any], fact: str) -> None:
    instances = {"carts": {"architecture": "failover", "standby": {"source": SOURCE}, **spec}}
    (problem,), _ = parse({"valkey:instances": json.dumps(in_memory(instances))})
    assert fact in problem


@pytest.mark.parametrize("architecture", ["replica", "failover"])
def test_change_of_the_sites_role_replaces_no_pod(architecture: str) -> None:
    standby, active = (declared(architecture, standby={"source": SOURCE, "enabled": on}) for on in (True, False))
    assert standby["StatefulSet carts-s0"].inputs == active["StatefulSet carts-s0"].inputs
    assert standby["PrimaryAssignment carts"].inputs["source"]["standby"] is True
    assert not active["PrimaryAssignment carts"].inputs.get("source")
