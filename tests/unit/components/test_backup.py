"""The spec key `backup`: its validation, and the resources that it declares."""

from datetime import date
from typing import Any

import pulumi
import pytest
from pydantic import ValidationError

from dev.local.images import recipes
from tests.support.budget import variants
from tests.support.bundle import agent_bundle
from tests.support.specs import IN_MEMORY, ON_DEMAND
from tests.unit.components.input_values import bucket
from tests.unit.components.network_policies import rules_for, selects
from tests.unit.components.recording import ARCHITECTURES, Program, declare, declare_once, record
from valkey_components import ValkeyReplica
from valkey_components.args.jobs.backup import RCLONE_IMAGE, Backup
from valkey_components.args.jobs.schedule import longest_interval_s
from valkey_components.args.validation import format_errors
from valkeyctl.providers.bundle.archive import JOB_BUNDLE_FILE

PVC = {"pvc": {"claimName": "backups"}}
HOUR_S, DAY_S = 3600, 86400
NIGHTLY = {"schedule": "0 3 * * *", "destination": PVC}


def job_of(program: Program, name: str = "sessions-backup") -> dict[str, Any]:
    return program[f"CronJob {name}"].inputs["spec"]["jobTemplate"]


def pod_of(program: Program, name: str = "sessions-backup") -> dict[str, Any]:
    return job_of(program, name)["spec"]["template"]["spec"]


@pytest.mark.parametrize(
    ("spec", "path", "fact"),
    [
        ({}, "destination", "required"),
        ({"destination": {}}, "destination", "s3, azure, gcs or pvc"),
        ({"destination": {"pvc": {"claimName": "mine", "size": "1Gi"}}}, "destination.pvc", "either claimName"),
        ({"destination": {"pvc": {"claimName": "a", "storageClassName": "b"}}}, "destination.pvc.storage", "size"),
        ({"destination": bucket()["destination"] | PVC}, "destination", "mutually exclusive"),
        (bucket(bucket="s3://backups/prod"), "destination.s3.bucket", "path"),
        ({"destination": {"azure": {"account": "a.test", "container": "backups"}}}, "destination.azure", "endpoint"),
        (bucket(path="../other"), "destination.s3.path", "without .."),
        (bucket(path="$(AWS_SECRET_ACCESS_KEY)"), "destination.s3.path", "letters"),
        (bucket(endpoint="minio:9000"), "destination.s3.endpoint", "URL"),
        (bucket(endpoint="https://me:hunter2@minio"), "destination.s3.endpoint", "credentialsSecret"),
        (bucket(endpoint="http://minio", caSecret={"name": "ca"}), "destination.s3.endpoint", "https://"),
        (NIGHTLY | {"schedule": "0 0 3 * * *"}, "schedule", "five fields"),
        (NIGHTLY | {"schedule": "0 24 * * *"}, "schedule", "hour"),
        (NIGHTLY | {"schedule": "*/0 * * * *"}, "schedule", "minute"),
        (NIGHTLY | {"schedule": "0 3 * * fri-mon"}, "schedule", "day-of-week"),
        (NIGHTLY | {"schedule": "0 3 * * 1-7"}, "schedule", "0 to 6"),
        (NIGHTLY | {"schedule": "0 3 L * *"}, "schedule", "Kubernetes rejects"),
        (NIGHTLY | {"schedule": "0 3 * * mon#2"}, "schedule", "Kubernetes rejects"),
        (NIGHTLY | {"schedule": "0 3 31 feb *"}, "schedule", "day-of-month"),
        (NIGHTLY | {"schedule": "@dayly"}, "schedule", "did you mean @daily"),
        (NIGHTLY | {"schedule": "TZ=UTC 0 3 * * *"}, "schedule", "timeZone"),
        (NIGHTLY | {"timeZone": "+01:00"}, "timeZone", "Europe/Berlin"),
        (NIGHTLY | {"retention": {"count": 0}}, "retention.count", "1 to"),
        (NIGHTLY | {"containers": [{"name": "vpn", "image": "vpn:1"}]}, "containers[0].name", "initContainers"),
        (NIGHTLY | {"retention": {"monthly": 12, "maxAgeDays": 7}}, "retention", "monthly keeps"),
        (NIGHTLY | {"verify": {"schedule": "weekly"}}, "verify.schedule", "five fields"),
        (NIGHTLY | {"rcloneImage": "rclone/rclone"}, "rcloneImage", "tag"),
        (NIGHTLY | {"resources": {"limits": {"memory": "64Mi"}}}, "resources.limits.memory", "192Mi"),
    ],
)
def test_mistake_is_refused(spec: dict[str, Any], path: str, fact: str) -> None:
    with pytest.raises(ValidationError) as raised:
        Backup.model_validate(ON_DEMAND | spec)
    (line,) = format_errors(raised.value, Backup, "backup")
    assert line.startswith(f"backup.{path}")
    assert fact in line
    assert "hunter2" not in line


@pytest.mark.parametrize(
    "schedule", ["@hourly", "*/15 * * * *", "0 3,15 1-7 JAN-jun sun", "5/10 0-23/2 ? * 1-5", "7 7 7 jul */7"]
)
def test_schedule_is_accepted(schedule: str) -> None:
    assert Backup.model_validate(NIGHTLY | {"schedule": schedule}).schedule == schedule


def test_instance_name_must_leave_room_for_the_cron_job() -> None:
    with pytest.raises(pulumi.RunError, match=r"backup: .*53 characters"):
        declare(name="n" * 46, backup=NIGHTLY)


@pytest.mark.parametrize("architecture", variants(ARCHITECTURES, quick=["failover"]))
def test_backup_changes_no_server_pod_and_its_jobs_are_not_taken_for_servers(architecture: str) -> None:
    networking = {"policy": {"clients": [], "egress": True}}
    before = declare(architecture, networking=networking)
    after = declare(architecture, networking=networking, backup=bucket(endpoint="https://minio:9000"))
    assert [one.inputs for one in before.of("StatefulSet")] == [one.inputs for one in after.of("StatefulSet")]
    assert not any(resource.name.endswith("-backup") for resource in before)

    job, servers = job_of(after), after["StatefulSet sessions-s0"].inputs
    selectors = [one.inputs["spec"].get("selector") for one in after.of("Service")]
    selectors += [one.inputs["spec"]["selector"]["matchLabels"] for one in after.of("PodDisruptionBudget")]
    assert not any(selects({"podSelector": {"matchLabels": labels}}, job) for labels in selectors if labels)
    policy, server_policy = (after[f"NetworkPolicy {name}"].inputs for name in ("sessions-backup", "sessions"))
    assert [selects(one["spec"], job) for one in (policy, server_policy)] == [True, False]
    assert any(selects(peer, job) for rule in rules_for(server_policy, "ingress", 6379) for peer in rule["from"])
    assert any(selects(peer, servers) for rule in rules_for(policy, "egress", 6379) for peer in rule["to"])
    assert [bool(rules_for(policy, "egress", port)) for port in (9000, 80, 9001)] == [True, True, False]
    assert not policy["spec"].get("ingress")


@pytest.mark.parametrize(
    ("spec", "suspended"),
    [
        ({"backup": NIGHTLY}, False),
        ({"backup": {"schedule": "never", "destination": PVC}}, True),
        ({"backup": NIGHTLY, "paused": True, "persistence": {"size": "1Gi"}}, True),
    ],
)
def test_cron_job_runs_only_with_a_schedule_and_running_servers(spec: dict[str, Any], *, suspended: bool) -> None:
    assert [one.inputs["spec"]["suspend"] for one in declare(**spec).of("CronJob")] == [suspended, True, True]


def test_destination_is_tested_before_the_workloads_and_only_for_its_own_settings() -> None:
    program, label = declare_once(backup=NIGHTLY), "BackupDestination sessions"
    assert "CronJob sessions-backup" in program[label].depends_on
    assert label in program.below("StatefulSet sessions-s0")
    changes = (
        {"schedule": "@daily"},
        bucket(),
        {"containers": [{"name": "job", "env": [{"name": "NO_PROXY", "value": "*"}]}]},
    )
    settings = [declare(backup=NIGHTLY | change)[label].inputs["settings"] for change in changes]
    assert [one != program[label].inputs["settings"] for one in settings] == [False, True, True]


def test_job_gets_only_its_own_password_and_no_write_access_to_pods() -> None:
    program = declare("cluster", backup=NIGHTLY, workloadType="Deployment")
    secrets = [volume["secret"] for volume in pod_of(program)["volumes"] if "secret" in volume]
    assert [item["key"] for secret in secrets for item in secret["items"]] == ["_backup"]
    assert not any("secret" in volume for volume in pod_of(program, "sessions-verify")["volumes"])
    rules = program["Role sessions-backup"].inputs["rules"]
    granted = {(rule["resources"][0], verb) for rule in rules for verb in rule["verbs"]}
    assert granted == {("configmaps", "get"), ("configmaps", "patch"), ("pods", "list")}


def test_workload_identity_needs_no_secret() -> None:
    role = {"eks.amazonaws.com/role-arn": "arn:aws:iam::1:role/backup"}
    program = declare(backup=bucket(path="/", region="eu-west-1") | {"serviceAccountAnnotations": role})
    assert role.items() <= program["ServiceAccount sessions-backup"].inputs["metadata"]["annotations"].items()
    env = {variable["name"]: variable.get("value") for variable in pod_of(program)["containers"][0]["env"]}
    expected = {"STORAGE_URL": "s3://backups", "RCLONE_S3_PROVIDER": "AWS", "RCLONE_S3_REGION": "eu-west-1"}
    assert env.items() >= expected.items()
    assert not any(name.startswith("AWS_") for name in env)


AZURE, GCS, SECRET = {"account": "acme", "container": "b-1"}, {"bucket": "b-1"}, {"credentialsSecret": {"name": "key"}}


@pytest.mark.parametrize(
    ("place", "url", "secret_keys", "ports"),
    [
        ({"azure": AZURE | SECRET}, "azure://acme/b-1", ["AZURE_STORAGE_KEY"], [443]),
        ({"azure": AZURE}, "azure://acme/b-1", [], [80, 443]),
        ({"gcs": GCS | SECRET | {"endpoint": "https://gcs:8443/storage/v1/"}}, "gs://b-1", ["key.json"], [443, 8443]),
        ({"gcs": GCS}, "gs://b-1", [], [80, 443, 988]),
    ],
)
def test_every_job_reaches_azure_and_gcs(place: Any, url: str, secret_keys: list[str], ports: list[int]) -> None:
    program = declare(
        backup={"schedule": "never", "destination": place},
        bootstrap={"backup": {}},
        networking={"policy": {"egress": True}},
    )
    for name in ("backup", "verify", "bootstrap"):
        template = job_of(program, f"sessions-{name}")["spec"]["template"]
        env = template["spec"]["containers"][0]["env"]
        assert {"name": "STORAGE_URL", "value": f"{url}/$(POD_NAMESPACE)/sessions"} in env
        references = (variable.get("valueFrom", {}).get("secretKeyRef") for variable in env)
        assert [reference["key"] for reference in references if reference] == secret_keys
        assert ("azure.workload.identity/use" in template["metadata"]["labels"]) == (place == {"azure": AZURE})
    rules = program["NetworkPolicy sessions-backup"].inputs["spec"]["egress"]
    assert {"ports": [{"port": port, "protocol": "TCP"} for port in ports]} in rules


def test_created_pvc_is_kept_and_is_no_volume_of_a_member() -> None:
    backup = {"schedule": "never", "destination": {"pvc": {"size": "1Gi"}}}
    program, label = declare(backup=backup, bootstrap={"backup": {}}), "PersistentVolumeClaim sessions-backup"
    assert program[label].retain_on_delete
    assert label in program.below("BackupDestination sessions")
    assert "PersistentVolumeClaim" not in [item["kind"] for item in program["Preflight sessions"].inputs["objects"]]
    for job in program.of("CronJob"):
        claims = [
            volume.get("persistentVolumeClaim", {}).get("claimName") for volume in pod_of(program, job.name)["volumes"]
        ]
        assert "sessions-backup" in claims
    with pytest.raises(ValidationError, match="would create an empty PVC"):
        declare(bootstrap={"backup": backup["destination"]})
    as_output: Any = pulumi.Output.from_input
    with pytest.raises(pulumi.RunError, match="must be a plain map"):
        record(
            lambda: dict(
                ValkeyReplica(
                    "sessions",
                    IN_MEMORY | {"backup": {"schedule": "never", "destination": as_output(backup["destination"])}},
                ).summary
            )
        )


def test_customization_reaches_every_job_and_opens_the_proxy() -> None:
    proxy = {"name": "HTTPS_PROXY", "value": "http://me:$(PASSWORD)@proxy:3128"}
    patches = [{"name": "job", "env": [proxy]}, {"name": "scratch", "workingDir": "/"}]
    program = declare(
        backup=bucket() | {"containers": patches, "podLabels": {"egress": "proxy"}},
        bootstrap={"backup": {}},
        podAnnotations={"team": "a"},
        networking={"policy": {"egress": True}},
    )
    for name in ("backup", "verify", "bootstrap"):
        template = job_of(program, f"sessions-{name}")["spec"]["template"]
        (container,), metadata = template["spec"]["containers"], template["metadata"]
        assert container["env"][-1] == proxy
        assert (metadata["labels"]["egress"], metadata["annotations"]["team"]) == ("proxy", "a")
    assert pod_of(program, "sessions-verify")["initContainers"][-1]["workingDir"] == "/"
    assert rules_for(program["NetworkPolicy sessions-backup"].inputs, "egress", 3128)


def test_patch_cannot_redirect_the_backups() -> None:
    with pytest.raises(pulumi.RunError, match=r"backup.containers\[0\].env\[0\].name: STORAGE_URL"):
        declare(backup=bucket() | {"containers": [{"name": "job", "env": [{"name": "STORAGE_URL", "value": "/"}]}]})


def test_registry_is_the_prefix_of_all_images_from_docker_hub() -> None:
    sidecars = [{"name": "a", "image": "busybox:1.37"}, {"name": "b", "image": "quay.io/b:1"}]
    sidecars += [{"name": "c", "image": "docker.io/busybox:1"}, {"name": "d", "image": "docker.io/library/busybox:1"}]
    program = declare("failover", imageRegistry="mirror:5000/hub/", backup=bucket(), containers=sidecars)
    pods = [one.inputs["spec"]["template"]["spec"] for one in program.of("StatefulSet")]
    pods += [pod_of(program, one.name) for one in program.of("CronJob")]
    images = [item["image"] for pod in pods for item in (*pod["containers"], *pod.get("initContainers", ()))]
    images.append(program["Preflight sessions"].inputs["start"]["image"])
    paths = ("valkey/valkey", "library/python", "oliver006/redis_exporter", "rclone/rclone", "library/busybox")
    assert {image.rpartition(":")[0] for image in images} == {"quay.io/b", *(f"mirror:5000/hub/{p}" for p in paths)}


def test_code_of_the_jobs_is_not_in_the_agent_bundle() -> None:
    assert "valkeyctl/backup/creation/create.py" in agent_bundle(JOB_BUNDLE_FILE).files
    assert not any(path.startswith("valkeyctl/backup/") for path in agent_bundle().files)


def test_local_cluster_has_the_default_rclone_image() -> None:
    assert any(recipe.public_ref.endswith(f"/{RCLONE_IMAGE}") for recipe in recipes.ALL)


def test_upgrade_backup_runs_after_its_settings_and_before_the_workloads_change() -> None:
    program = declare(version="9.1.2", backup=NIGHTLY)
    backup = program["UpgradeBackup sessions"]
    assert (backup.inputs["image"], backup.inputs["version"]) == ("valkey/valkey:9.1.2", "9.1.2")
    assert {"CronJob sessions-backup", "RoleBinding sessions-backup", "NetworkPolicy sessions"} <= backup.depends_on
    assert backup.label in program.below("StatefulSet sessions-s0")
    assert not declare(backup=NIGHTLY | {"beforeUpgrade": False}).of("UpgradeBackup")


@pytest.mark.parametrize(
    ("schedule", "expected_s"),
    [
        ("*/15 * * * *", 900),
        ("@hourly", HOUR_S),
        ("0 */7 * * *", 7 * HOUR_S),
        ("0 20/2 * * *", 22 * HOUR_S),
        ("30 8,18 * * *", 14 * HOUR_S),
        ("0 3 * * *", DAY_S),
        ("0 9-17 * * MON-fri", 2 * DAY_S + 16 * HOUR_S),
        ("@monthly", 31 * DAY_S),
        ("0 0 31 * ?", 61 * DAY_S),
        ("0 0 1 * 0", 7 * DAY_S),
        ("0 0 */10 * 0", 7 * DAY_S),
        ("0 0 */1 * 0", 7 * DAY_S),
        ("0 0 1 * */1", 31 * DAY_S),
        ("0 0 * * 1/2", 3 * DAY_S),
        ("0 0 29 feb *", 1461 * DAY_S),
    ],
)
def test_longest_interval_of_a_schedule(schedule: str, expected_s: int) -> None:
    assert longest_interval_s(schedule) == expected_s


@pytest.mark.parametrize(
    ("settings", "expected_s"),
    [
        ({}, None),
        ({"schedule": "@daily", "timeoutSeconds": 600}, DAY_S + 600),
        ({"schedule": "@daily", "timeZone": "Europe/Berlin"}, DAY_S + 2 * HOUR_S),
    ],
)
def test_backup_is_overdue_once_its_job_must_have_ended(settings: dict[str, Any], expected_s: int | None) -> None:
    assert Backup.model_validate({"schedule": "never", "destination": PVC, **settings}).max_age_s == expected_s


@pytest.mark.parametrize(
    ("schedule", "zone", "facts"),
    [
        ("0 2 * * *", "Europe/Berlin", ("02:00 on 2027-03-28", '"0 3 * * *"')),
        ("30 2,14 * * 0", "America/New_York", ("02:30 on 2027-03-14", '"30 3,14 * * 0"')),
        ("@daily", "America/Santiago", ("00:00 on 2027-09-05", '"0 1 * * *"')),
        ("30 23 * * *", "America/Nuuk", ("23:30 on 2027-03-27", '"30 22 * * *"')),
        ("15 2 * * *", "Australia/Lord_Howe", ("02:15 on 2027-10-03", '"15 3 * * *"')),
        ("0 3 * * *", "Europe/Berlin", ()),
        ("0 2 * * 1-5", "Europe/Berlin", ()),
        ("*/5 * * * *", "Europe/Berlin", ()),
        ("0 */2 * * *", "Europe/Berlin", ()),
        ("0 2 * * *", "Asia/Tokyo", ()),
        ("0 2 * * *", "Europe/Atlantis", ()),
        ("never", "Europe/Berlin", ()),
    ],
)
def test_run_that_the_zone_skips_is_named_with_an_alternative(schedule: str, zone: str, facts: tuple[str, ...]) -> None:
    backup = Backup.model_validate(NIGHTLY | {"schedule": schedule, "timeZone": zone})
    warnings = list(backup.schedule_warnings(date(2027, 1, 1)))
    assert len(warnings) == bool(facts)
    assert all(fact in warnings[0] for fact in facts)


def test_preview_warns_of_a_skipped_drill(monkeypatch: pytest.MonkeyPatch) -> None:
    warnings = []
    monkeypatch.setattr("pulumi.log.warn", lambda message, *_, **__: warnings.append(message))
    declare(backup=NIGHTLY | {"timeZone": "Europe/Berlin", "verify": {"schedule": "0 2 * * 0"}})
    assert any("backup.verify.schedule" in warning for warning in warnings)
