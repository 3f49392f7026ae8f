"""The tests that try each sentence in the column "Cannot" of the threat model in docs/security.md."""

from tests.support.package import CHECKOUT

ATTACKERS = "e2e/security/test_attackers.py"
AGENT_WRITES = "e2e/security/test_agent_writes.py"
DEFAULT_CLUSTER = "e2e/deployment/test_default_cluster.py"
BUILT_IN_USERS = "dataplane/test_acl_rules.py::test_each_user_has_only_its_own_permissions"
SENTINEL_CLIENTS = "integration/components/test_sentinel_script.py::test_client_user_has_read_only_access"
LOGINS = "dataplane/test_certificate_login.py"
ISSUER = "unit/operations/test_generated_certificates.py"
GENERATED = "e2e/security/test_generated_certificates.py::test_clients_log_in_by_certificate_and_reach_no_bus"
AGENT_RBAC = f"{DEFAULT_CLUSTER}::test_agents_have_few_permissions"
JOB_RBAC = f"{ATTACKERS}::test_jobs_read_no_secret_through_the_api"
OVERRIDE_RBAC = "e2e/recovery/test_on_call.py::test_neither_an_agent_nor_a_job_may_write_the_record"

#: The tests by attacker and claim. Their paths are relative to tests/.
TESTS: dict[str, dict[str, list[str]]] = {
    "A Pod in another namespace": {
        "Run commands without a password": [
            f"{ATTACKERS}::test_client_without_a_password_runs_no_command",
            "e2e/security/test_system_users.py::test_previous_passwords_expire_and_failover_works_with_the_new_ones",
        ],
        "Reach the cluster bus or the peer API": [
            f"{ATTACKERS}::test_foreign_pod_with_a_members_labels_reaches_no_internal_port",
            f"{DEFAULT_CLUSTER}::test_bus_and_agent_ports_are_open_only_to_members",
            "unit/operations/test_enforcement.py::test_plugin_that_does_not_enforce_stops_the_update",
        ],
        "Pass a default deny that preceded the last `pulumi up`, unless the spec admits it": [
            "e2e/security/test_namespace_policies.py::test_default_deny_is_not_widened",
        ],
        "Get an agent OOM-killed through its metrics ports": ["e2e/security/test_floods.py::test_metrics_ports"],
    },
    "Access to the traffic between Pods": {
        "With TLS: read or change data or passwords": [
            f"{ATTACKERS}::test_captured_traffic_has_no_data_and_no_password",
            "dataplane/test_tls.py::test_certificate_from_unknown_ca_is_rejected",
            "unit/agent/test_peer_tls.py::test_remote_server_must_present_instance_certificate",
            "e2e/journeys/test_team.py::test_plaintext_connections_and_undeclared_clients_are_rejected",
        ],
        "In any case: forge the agents' messages, which are signed": [
            "unit/agent/test_peers.py::test_tampered_or_foreign_request_is_rejected",
            "unit/agent/test_peers.py::test_replayed_response_is_rejected",
        ],
    },
    "The password of `default`": {
        "Change settings, users, replication or the cluster": [BUILT_IN_USERS],
        "Read a system password": [BUILT_IN_USERS, SENTINEL_CLIENTS],
        "Forge Sentinel's messages": [BUILT_IN_USERS, SENTINEL_CLIENTS],
    },
    "The password of another user": {
        "Exceed that user's rules": ["agent/test_users.py::test_users_are_added_changed_and_removed_live"],
        "In `failover`, publish on Sentinel's hello channel": [
            "dataplane/test_declared_users.py::test_user_is_refused_exactly_if_it_could_forge_a_hello",
            "dataplane/test_declared_users.py::test_user_with_all_channels_cannot_forge_a_hello_from_a_script",
        ],
    },
    "A client certificate, or the key of a CA in `clientAuth.ca`": {
        "Log in as a system user, or as one with a password": [
            f"{LOGINS}::test_no_certificate_logs_in_as_a_system_user_or_one_with_a_password",
            f"{LOGINS}::test_generated_certificates_log_in_only_their_own_user",
            "unit/settings/test_networking.py::test_login_is_refused_if_a_ca_could_sign_the_name_of_a_system_user",
            f"{ISSUER}::test_name_of_a_certificate_gets_a_password_only_with_a_new_ca",
        ],
        "Pose as a server": [
            f"{LOGINS}::test_certificate_of_a_clients_ca_is_not_valid_for_a_server",
            "integration/components/test_sentinel_renewal.py::test_sentinel_trusts_the_clients_cas_as_the_servers_do",
        ],
        "Reach the cluster bus past the NetworkPolicy": [
            GENERATED,
            "unit/settings/test_networking.py::test_cluster_with_client_certificates_needs_its_network_policy",
            "unit/operations/test_enforcement.py::test_every_update_with_client_certificates_tests_the_policy",
        ],
    },
    "The Sentinel client password": {
        "Start a failover, or change what the Sentinels monitor": [SENTINEL_CLIENTS],
    },
    "Control of a server container": {
        "Read a token for the Kubernetes API from a file": [f"{ATTACKERS}::test_only_the_agent_has_a_token"],
    },
    "Control of an exporter container": {
        "Read another user's password from a file or a setting": [
            BUILT_IN_USERS,
            "unit/components/test_monitoring.py::test_exporter_has_no_probe_and_only_its_own_password",
        ],
    },
    "Control of an agent": {
        "Read other Secrets, or create or delete Pods, through the API": [AGENT_RBAC],
        "Write the desired state or an override": [AGENT_RBAC, OVERRIDE_RBAC],
        "With the admission policy: redirect another Service, or get another workload's Pod deleted": [
            f"{AGENT_WRITES}::test_admission_policy_denies_attacks_on_neighbors",
            f"{AGENT_WRITES}::test_admission_policy_denies_other_writes",
        ],
    },
    "Control of a backup Job": {
        "Run write commands with its own password": [BUILT_IN_USERS],
        "Read Secrets through the API": [JOB_RBAC],
        "Write an override": [OVERRIDE_RBAC],
    },
    "Control of a bootstrap or `restore-keys` Job": {
        "List or dump the instance's keys, unless its origin is a running source": [
            "integration/restore/test_instances.py::test_restore_user_cannot_read_or_administer",
        ],
        "Read Secrets through the API": [JOB_RBAC],
        "Write an override": [OVERRIDE_RBAC],
    },
    "Write access to the backups' bucket or volume": {
        "Make retention delete a backup by adding manifests without their files": [
            "unit/backup/test_selection.py::test_manifests_without_their_files_displace_no_backup",
        ],
        "Make `latest` select a backup with a future date": [
            "unit/backup/test_selection.py::test_future_date_is_reported_and_never_the_latest",
        ],
    },
    "Read access to the Pulumi state, its logs, Events or ConfigMaps": {
        "Obtain a password, a hash or a TLS key": [
            f"{ATTACKERS}::test_no_password_hash_or_tls_key_is_readable_outside_a_secret",
            "e2e/journeys/test_team.py::test_no_password_is_readable_outside_its_secret",
            GENERATED,
        ],
    },
    "Control of a value in `config`, `users` or `modules`": {
        "Inject another line into `valkey.conf` or the ACL file": [
            "unit/settings/test_bad_configs.py::test_invalid_instance_produces_exact_errors",
            "unit/components/args/test_users.py::test_invalid_user_is_refused",
            "unit/components/args/test_modules.py::test_invalid_module_is_a_config_error",
        ],
    },
}


def documented_claims() -> set[tuple[str, str]]:
    """Return each sentence of the column "Cannot", with its attacker."""
    page = (CHECKOUT / "docs/security.md").read_text()
    _, _, rest = page.partition("| An attacker who has | Cannot | Can still |\n|---|---|---|\n")
    table, _, _ = rest.partition("\n\n")
    claims: set[tuple[str, str]] = set()
    for row in table.splitlines():
        attacker, cannot = (cell.strip() for cell in row.split("|")[1:3])
        claims.update((attacker, sentence) for sentence in cannot.removesuffix(".").split(". ") if sentence)
    return claims


def test_every_claim_has_a_test() -> None:
    tested = {(attacker, claim) for attacker, claims in TESTS.items() for claim, tests in claims.items() if tests}
    assert documented_claims() == tested


def test_every_named_test_exists() -> None:
    named = {test for claims in TESTS.values() for tests in claims.values() for test in tests}
    for test in sorted(named):
        path, function = test.split("::")
        assert f"\ndef {function}(" in (CHECKOUT / "tests" / path).read_text(), test
