"""Promise 7 of docs/guarantees.md: what a change of each spec key, or its revert, can do to the data.

For a new key, ask whether a change can discard keys or backups, or repeat a one-time action. If it cannot, add the key
to `HARMLESS`. Otherwise refuse that or require consent (ADR 8), and name the test in `GUARDED`.
"""

from tests.support.package import CHECKOUT
from valkey_components.args.defaults import INSTANCE_MODELS, keys_of
from valkey_components.args.instance import Auth, Persistence
from valkey_components.args.jobs.backup import Backup

#: The sections whose keys are classified one by one.
SECTIONS = {"auth": Auth, "backup": Backup, "persistence": Persistence}

PREFLIGHT = "unit/operations/preflight"
ONLY_COPY = f"{PREFLIGHT}/test_immutable.py::test_replacing_only_in_memory_copy_requires_consent"
LOADABLE = f"{PREFLIGHT}/test_loadable.py::test_data_on_volumes_keeps_its_databases_modules_and_version"
VOLUMES = f"{PREFLIGHT}/test_storage.py::test_unsafe_replacement_is_refused"
NO_VOLUMES = f"{PREFLIGHT}/test_storage.py::test_removal_needs_consent_unless_it_reverts_an_unfinished_addition"
EVICTION = "unit/operations/test_memory.py::test_only_a_cache_evicts_without_consent"
MIGRATION = "unit/dataplane/cluster/test_capacity.py::test_scale_in_that_evicts_keys_of_a_store_needs_consent"
RETENTION = f"{PREFLIGHT}/test_retention.py::test_only_a_retention_that_keeps_less_is_a_loss"
ROTATION = "integration/operations/test_password_rotation.py"
GUARDED = {
    "allowDataLoss": [
        "unit/operations/test_consent.py::test_killed_update_resumes_and_a_successful_one_uses_the_line_up"
    ],
    "allowDowntime": [
        "e2e/journeys/test_refusals.py::test_forgotten_allow_downtime_does_not_lose_the_data_with_the_volume"
    ],
    "architecture": ["unit/providers/test_providers.py::test_retained_pvcs_of_another_architecture_are_refused"],
    "auth.rotate": [f"{ROTATION}::test_new_passwords_are_valid_before_they_are_published_and_old_ones_expire"],
    "backup.retention": [RETENTION],
    "backup.schedule": [RETENTION],
    "bootstrap": [
        "integration/restore/test_bootstrap.py::test_restore_in_place_runs_once_per_token",
        "integration/restore/test_cutover.py::test_cutover_fails_while_the_source_is_written",
    ],
    "config": [
        EVICTION,
        LOADABLE,
        "unit/components/config/test_render.py::test_volume_without_an_aof_has_save_points",
        "unit/agent/test_datadir.py::test_newer_of_aof_and_rdb_is_loaded",
    ],
    "image": [LOADABLE],
    "modules": [LOADABLE],
    "paused": [f"{PREFLIGHT}/test_immutable.py::test_enabling_aof_is_refused_in_update_that_pauses"],
    "persistence.size": [VOLUMES, NO_VOLUMES],
    "persistence.storageClassName": [VOLUMES, NO_VOLUMES],
    "replicas": ["unit/providers/test_providers.py::test_recreated_group_must_include_pvc_of_last_primary"],
    "resources": [EVICTION],
    "restart": [ONLY_COPY],
    "shards": [MIGRATION, "unit/providers/test_providers.py::test_recreating_cluster_with_fewer_shards_is_refused"],
    "slots": [MIGRATION],
    "standby": [
        "unit/operations/test_source.py::test_preview_shows_data_that_a_standby_would_discard",
        "unit/operations/test_source.py::test_promotion_needs_the_position_of_a_fenced_source",
    ],
    "switchover": ["integration/providers/test_failover.py::test_switchover_token_is_applied_once"],
    "version": [LOADABLE],
    "workloadType": ["unit/operations/test_workloads.py::test_workload_type_is_immutable"],
}
HARMLESS = {
    "At most it replaces Pods, which is refused for an only copy like `restart`": """
        agent annotations containers exporter imagePullSecrets imageRegistry initContainers labels networking
        podAnnotations podLabels podSecurityContext scheduling volumes""",
    "It concerns who connects, or what is reported": "auth.passwordSecret connectionSecret monitoring users",
    "It moves roles or slots without a loss, or sets the pace of that": """
        allowFewShards automaticSwitchover migration preferOrdinalZero primaries primary rollout timeoutSeconds""",
    "It discards nothing itself, but changes what a later fault or drain costs": """
        automaticFailover minReplicasMaxLagSeconds minReplicasToWrite podDisruptionBudget sentinel takeover
        terminationGracePeriodSeconds""",
    "It concerns later backups, and deletes none": """
        backup.beforeUpgrade backup.containers backup.destination backup.imagePullSecrets backup.initContainers
        backup.maxShrinkPercent backup.podAnnotations backup.podLabels backup.podSecurityContext backup.rcloneImage
        backup.resources backup.serviceAccountAnnotations backup.timeZone backup.timeoutSeconds backup.verify
        backup.volumes""",
    "It applies only to the removal of an instance or of a volume": "persistence.reclaimPolicy protect",
}


def test_every_key_is_classified_once() -> None:
    keys = {key for architecture in INSTANCE_MODELS for key in keys_of(architecture)} - SECTIONS.keys()
    keys |= {f"{name}.{field.alias}" for name, model in SECTIONS.items() for field in model.model_fields.values()}
    classified = [*GUARDED, *" ".join(HARMLESS.values()).split()]
    assert set(classified) == keys, "see the docstring of this module"
    assert len(classified) == len(keys)


def test_every_named_test_exists() -> None:
    for test in sorted({test for tests in GUARDED.values() for test in tests}):
        path, function = test.split("::")
        assert f"\ndef {function}(" in (CHECKOUT / "tests" / path).read_text(), test
