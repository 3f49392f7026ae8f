"""The example stacks pass their own profiles, and typical mistakes in them are reported."""

import copy
import json
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import cache
from typing import Any

import pytest

from policies.checks.network import COMPONENT_BUS_PORTS
from policies.checks.resources import is_persistent
from policies.model import Context, Resource
from policies.pods import with_desired_storage
from policies.report import messages
from policies.rules import BY_NAME
from policies.scope import evaluate, evaluate_stack
from policies.server_config import server_config
from policies.servers import is_sentinel
from tests.golden import render
from tests.support.budget import variants
from tests.support.specs import IN_MEMORY
from tests.unit.components.recording import record
from tests.unit.policies.objects import resource
from tests.unit.policies.stack_files import CHECKOUT, Config, config_of, monitoring_example
from valkey_components import create_instance
from valkey_components.settings import parse
from valkeyctl.kube.labels import BUS_PORTS, FIRST_BUS_PORT, bus_port

ENVIRONMENTS = ("dev", "staging", "prod")


def profile(environment: str) -> dict[str, dict[str, Any]]:
    return json.loads((CHECKOUT / "policies" / "profiles" / f"{environment}.json").read_text())


def as_pulumi_config(config: Config) -> dict[str, str]:
    """Encode each value as JSON, as Pulumi does."""
    return {key: json.dumps(value) for key, value in config.items()}


def resources_of(config: Config) -> list[Resource]:
    """Run the program with mocks and return its resources. Tests share the result, so they must not change it."""
    return _record_resources(tuple(as_pulumi_config(config).items()))


@cache
def _record_resources(config: tuple[tuple[str, str], ...]) -> list[Resource]:
    problems, settings = parse(dict(config))
    assert problems == []
    assert settings is not None
    parsed = settings

    def program() -> None:
        for name, args in parsed.instances.items():
            create_instance(name, args)

    return [
        Resource(
            f"urn:pulumi:x::valkey::valkey:index:Component${one.type}::{one.name}",
            one.type,
            one.name,
            one.inputs,
            # Children inherit `protect` from their component.
            protect=any(one.name.removeprefix("data-").startswith(name) for name in parsed.protected),
            retained=bool(one.retain_on_delete),
            ignore_changes=one.ignore_changes,
        )
        for one in record(program)
    ]


def violations_of(
    environment: str, config: Config, *, before: Config | None = None, rules: Config | None = None
) -> list[tuple[str, str, str]]:
    """Return (rule, enforcement level, message) for each violation of the environment's profile.

    `before` is the config of the previous update. `rules` overrides entries of the profile.
    """
    resources = resources_of(config)
    known = {one.urn: one for one in resources_of(before)} if before else {}
    root = Resource("urn:pulumi:x::valkey::pulumi:pulumi:Stack::valkey-x", "pulumi:pulumi:Stack", "valkey-x", {})
    found: list[tuple[str, str, str]] = []
    for name, entry in (profile(environment) | (rules or {})).items():
        rule, level = BY_NAME[name], entry["enforcementLevel"]
        if level == "disabled":
            continue
        params, context = rule.params(entry), Context(as_pulumi_config(config), lambda: known)
        violations = [violation for one in (root, *resources) for violation in evaluate(rule, one, params, context)]
        violations += evaluate_stack(rule, [root, *resources], params, context)
        found += [(name, level, one.text) for one in messages(rule, violations, context.config)]
    return found


@pytest.mark.parametrize("environment", ENVIRONMENTS)
def test_stack_passes_its_profile_without_warnings(environment: str, monkeypatch: pytest.MonkeyPatch) -> None:
    warnings: list[str] = []
    monkeypatch.setattr("pulumi.log.warn", lambda text, *_: warnings.append(text))
    _record_resources.cache_clear()  # Only a program that runs logs its warnings.
    assert violations_of(environment, config_of(environment)) == []
    assert warnings == []


def test_default_images_pass_the_staging_profile() -> None:
    backup = {"schedule": "never", "destination": {"s3": {"bucket": "backups"}}}
    config = {"valkey:instances": {"a": {"architecture": "failover", "persistence": False, "backup": backup}}}
    rules = {rule for rule, _, _ in violations_of("staging", config)}
    assert "tls" in rules
    assert not rules & {"image-pinned", "version-patched"}


def test_rules_see_the_desired_storage_in_fields_that_pulumi_ignores() -> None:
    def first_of_each_kind(persistence: Config | None) -> list[Resource]:
        instance = {"architecture": "replica", "persistence": persistence or False}
        found = resources_of({**config_of("dev"), "valkey:instances": {"cache": instance}})
        return [one for one in found if one.name in ("cache-s0", "data-cache-s0-0")]

    def as_engine_passes(new: Resource, old: Resource) -> Resource:
        return with_desired_storage(replace(new, props={**new.props, "spec": old.props["spec"]}))

    (memory,), (old_claim, old_set) = (
        first_of_each_kind(None),
        sorted(first_of_each_kind({"size": "1Gi"}), key=lambda one: one.kind),
    )
    claim, workload = sorted(first_of_each_kind({"size": "1Gi", "storageClassName": "fast"}), key=lambda one: one.kind)
    assert is_persistent(as_engine_passes(workload, memory))
    assert not is_persistent(as_engine_passes(memory, old_set))
    assert as_engine_passes(claim, old_claim).props["spec"]["storageClassName"] == "fast"


def with_architecture(environment: str, architecture: str, **overrides: Any) -> Config:
    """Return the environment's config with every instance changed to `architecture`."""
    config = copy.deepcopy(config_of(environment))
    for instance in (config.get("valkey:defaults", {}), *config["valkey:instances"].values()):
        instance.pop("shards", None)
        instance.pop("architecture", None)
    for instance in config["valkey:instances"].values():
        instance |= {"architecture": architecture, **overrides}
    return config


@pytest.mark.parametrize("environment", variants(ENVIRONMENTS, quick=["prod"]))
@pytest.mark.parametrize("architecture", ["replica", "failover"])
def test_stack_passes_its_profile_with_replication_topologies(environment: str, architecture: str) -> None:
    assert violations_of(environment, with_architecture(environment, architecture)) == []


@pytest.mark.parametrize("architecture", variants(["cluster", "replica", "failover"], quick=["replica"]))
def test_small_volume_violates_prod_until_it_has_the_size_in_the_warning(
    architecture: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def volume_violations(size: str) -> list[tuple[str, str, str]]:
        spec = {"architecture": architecture, "resources": {"limits": {"memory": "8Gi"}}, "persistence": {"size": size}}
        found = violations_of("prod", {"valkey:instances": {"big": spec}})
        return [violation for violation in found if violation[0] == "volume-size"]

    warnings: list[str] = []
    monkeypatch.setattr("pulumi.log.warn", lambda text, *_: warnings.append(text))
    ((_, level, message),) = volume_violations("14Gi")
    assert level == "mandatory"
    assert "14793Mi" in message
    assert volume_violations("15Gi") == []
    (warning,) = warnings
    assert "at least 15Gi" in warning


@pytest.mark.slow
def test_documented_scale_in_passes_with_the_documented_exceptions() -> None:
    current = config_of("prod")
    unprotected, scaled_in = copy.deepcopy(current), copy.deepcopy(current)
    unprotected["valkey:instances"]["catalog"]["protect"] = False
    scaled_in["valkey:instances"]["catalog"] |= {"protect": False, "shards": 5}
    reprotected = copy.deepcopy(current)
    reprotected["valkey:instances"]["catalog"]["shards"] = 5
    assert {rule for rule, _, _ in violations_of("prod", unprotected, before=current)} == {"protected"}
    assert {rule for rule, _, _ in violations_of("prod", scaled_in, before=unprotected)} == {"protected", "data-kept"}
    documented = (CHECKOUT / "docs/how-to/scale.md").read_text().partition("```json\n")[2].partition("```")[0]
    exceptions = json.loads(documented)
    assert violations_of("prod", unprotected, before=current, rules=exceptions) == []
    assert violations_of("prod", scaled_in, before=unprotected, rules=exceptions) == []
    assert violations_of("prod", reprotected, before=scaled_in) == []


def cache_on(workload_type: str, **overrides: Any) -> Config:
    return {
        "valkey:instances": {
            "cache": IN_MEMORY | {"architecture": "cluster", "workloadType": workload_type, **overrides}
        }
    }


@pytest.mark.slow
def test_deployments_of_a_shard_are_judged_like_its_statefulset() -> None:
    def count_by_rule(workload_type: str, **overrides: Any) -> Counter[str]:
        config, before = cache_on(workload_type, **overrides), cache_on(workload_type, shards=4)
        return Counter(rule for rule, _, _ in violations_of("prod", config, before=before))

    assert count_by_rule("Deployment").keys() == count_by_rule("StatefulSet").keys()
    unsafe = count_by_rule("Deployment", replicas=0)
    assert (unsafe["replicas-declared"], unsafe["data-kept"], unsafe["protected"]) == (1, 1, 1)
    assert (
        count_by_rule("Deployment", scheduling={"node": {"spread": {"shard": {"mode": "Disabled"}}}})["anti-affinity"]
        == 1
    )


def test_minority_quorum_is_reported() -> None:
    sentinel = {"replicas": 5, "quorum": 2, "allowSmallQuorum": True}
    found = violations_of("prod", with_architecture("prod", "failover", sentinel=sentinel))
    assert {(rule, level) for rule, level, _ in found} == {("sentinel-quorum", "mandatory")}
    assert "the quorum is 2; it must be between 3 and 5" in found[0][2]


def _set(path: str, value: Any) -> Callable[[Config], None]:
    """Return a function that sets a dotted path in `valkey:defaults`, or deletes it if `value` is None."""

    def change(config: Config) -> None:
        *parents, last = path.split(".")
        parent = config["valkey:defaults"]
        for part in parents:
            parent = parent[part]
        if value is None:
            del parent[last]
        else:
            parent[last] = value

    return change


def _shared_certificate(config: Config) -> None:
    instance = {"networking": {"tls": {"certificate": {"generate": None, "secretName": "shared"}}}}
    config["valkey:instances"] = dict.fromkeys(("one", "other"), instance)


def _without_tls(config: Config) -> None:
    del config["valkey:defaults"]["networking"]["tls"]


def _plain_password(config: Config) -> None:
    config["backup:password"] = "hunter2"


#: Typical mistakes: (config change, rule that reports it in prod, kind of the resource, expected substring).
MISTAKES: dict[str, tuple[Callable[[Config], None], str, str, str]] = {
    "a floating tag": (_set("image", "valkey/valkey:latest"), "image-pinned", "StatefulSet", "has no digest"),
    "an unapproved registry": (
        _set("image", "someone.example/valkey:9.1.5@sha256:" + "1" * 64),
        "approved-registries",
        "StatefulSet",
        "image someone.example/valkey",
    ),
    "no memory limit": (
        _set("resources", {"requests": {"cpu": "1", "memory": "4Gi"}}),
        "resources-declared",
        "StatefulSet",
        "does not set resources.limits.memory",
    ),
    "maxmemory too high": (
        _set("config", {"maxmemory": "3900mb"}),
        "maxmemory-below-limit",
        "StatefulSet",
        "maxmemory is 4089446400 bytes",
    ),
    "no replicas": (_set("replicas", 0), "replicas-declared", "StatefulSet", "the primary has no replica"),
    "no volumes": (_set("persistence", value=False), "persistence-retained", "StatefulSet", "in memory only"),
    "volumes not retained": (
        _set("persistence.reclaimPolicy", "Delete"),
        "persistence-retained",
        "PersistentVolumeClaim",
        "reclaimPolicy: Delete",
    ),
    "another storage class": (
        _set("persistence.storageClassName", "scratch"),
        "approved-storage-classes",
        "PersistentVolumeClaim",
        "StorageClass scratch",
    ),
    "an open client port": (
        _set("networking.policy.clients", None),
        "client-port-restricted",
        "NetworkPolicy",
        "(6379)",
    ),
    "open metrics": (_set("networking.policy.scrapers", None), "metrics-port-restricted", "NetworkPolicy", "(9121)"),
    "no admission policy": (_set("agent.admissionPolicy", None), "agent-writes-limited", "StatefulSet", "sessions"),
    "the agent's token in the server": (
        _set(
            "containers",
            [{"name": "server", "volumeMounts": [{"name": "agent-api", "mountPath": "/mnt", "readOnly": True}]}],
        ),
        "approved-patches",
        "StatefulSet",
        "changes: server:mount:agent-api\n",
    ),
    "exporter arguments that reveal its password": (
        _set("exporter.args", ["-ping-on-connect", "--disable-scrape-endpoint=0", "-namespace", "$(REDIS_PASSWORD)"]),
        "approved-patches",
        "StatefulSet",
        (
            "changes: metrics-exporter:arg:$(REDIS_PASSWORD), metrics-exporter:arg:disable-scrape-endpoint, "
            "metrics-exporter:env:REDIS_EXPORTER_WEB_LISTEN_ADDRESS\n"
        ),
    ),
    "no TLS": (_without_tls, "tls", "StatefulSet", "TLS is disabled"),
    "a shared certificate": (_shared_certificate, "tls-secret-not-shared", "StatefulSet", "TLS Secret shared"),
    "no backup": (_set("backup", None), "backup-scheduled", "StatefulSet", "no backup destination"),
    "no backup schedule": (_set("backup.schedule", "never"), "backup-scheduled", "StatefulSet", "no backup schedule"),
    "no protection": (_set("protect", None), "protected", "PersistentVolumeClaim", "not protected"),
    "a password in the stack config": (_plain_password, "no-plain-password", "Stack", "backup:password in plain text"),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_typical_mistake_fails_the_prod_profile(mistake: str) -> None:
    change, rule, kind, expected = MISTAKES[mistake]
    config = config_of("prod")
    del config["valkey:instances"]["catalog"]
    config["valkey:defaults"] |= {"shards": 1, "allowFewShards": True}
    change(config)
    found = violations_of("prod", config)
    assert {name for name, _, _ in found} == {rule}
    assert {level for _, level, _ in found} == {"mandatory"}
    *problems, why, fix, _ = found[0][2].splitlines()
    assert any(line.startswith(f"{kind} ") and expected in f"{line}\n" for line in problems), problems
    assert why == f"Why: {BY_NAME[rule].reason}"
    assert fix.startswith("Fix: ")
    assert "{" not in fix
    assert "hunter2" not in str(found)


@pytest.mark.parametrize(
    "place",
    [
        {"azure": {"account": "acme", "container": "backups", "credentialsSecret": {"name": "azure", "key": "key"}}},
        {"gcs": {"bucket": "backups", "credentialsSecret": {"name": "google", "key": "key.json"}}},
        {"pvc": {"size": "1Gi", "storageClassName": "standard"}},
    ],
)
def test_every_backup_destination_passes_the_prod_profile(place: Config) -> None:
    config = config_of("prod")
    del config["valkey:instances"]["catalog"]
    config["valkey:defaults"] |= {"shards": 1, "allowFewShards": True}
    _set("backup.destination", place)(config)
    assert violations_of("prod", config) == []


@pytest.mark.parametrize("spec", render.spec_names())
def test_generated_pods_need_no_approval(spec: str) -> None:
    """A new variable, field or mount of a built-in container needs an entry in `policies/checks/patches.py`."""
    rule = BY_NAME["approved-patches"]
    for one in render.resources(spec):
        child = Resource(f"urn:pulumi:x::valkey::valkey:index:Component${one.type}::x", one.type, one.name, one.inputs)
        assert [found.detail for found in evaluate(rule, child, rule.params({}), Context({}, dict))] == []


def test_documented_monitoring_user_passes_prod_with_the_documented_approval() -> None:
    config = config_of("prod")
    del config["valkey:instances"]["catalog"]
    config["valkey:defaults"] |= {"shards": 1, "allowFewShards": True, **monitoring_example("yaml")}
    ((rule, level, message),) = violations_of("prod", config)
    assert (rule, level) == ("application-users", "mandatory")
    assert ": latency|latest, slowlog|get, slowlog|len\n" in message
    assert violations_of("prod", config, rules=monitoring_example("json")) == []


def test_open_bus_port_of_a_component_is_reported() -> None:
    """The agent sets `cluster-port` when the Pod starts, so the rule cannot read the port from the config."""
    assert range(FIRST_BUS_PORT, FIRST_BUS_PORT + BUS_PORTS) == COMPONENT_BUS_PORTS
    rule, resources = BY_NAME["network-policy"], resources_of(config_of("prod"))

    def details(port: int) -> list[str]:
        spec = {"podSelector": {}, "ingress": [{"ports": [{"port": port}]}]}
        policy = resource("NetworkPolicy", "extra", {"metadata": {"namespace": "valkey-prod"}, "spec": spec})
        return [one.detail for one in evaluate_stack(rule, [*resources, policy], rule.params({}), Context({}, dict))]

    assert details(bus_port("sessions", "valkey-prod")) == [
        "opens the cluster bus (a port from 20000 to 29999) to all sources"
    ]
    assert details(16379) == []


def test_the_settings_of_sentinels_are_read_from_their_code() -> None:
    resources = resources_of(with_architecture("dev", "failover"))
    sentinels = next(filter(is_sentinel, resources))
    assert server_config(sentinels, resources).value("port") == "26379"


def test_user_that_logs_in_by_certificate_counts_as_authenticated() -> None:
    config = copy.deepcopy(config_of("prod"))
    client_auth = {"mode": "required", "certificateUser": "URI", "ca": [{"configMapName": "spire-bundle"}]}
    user = {"name": "spiffe://example.org/web", "certificate": True, "commands": {"allow": ["get"]}}
    sessions = config["valkey:instances"]["sessions"]
    sessions["networking"] = {"tls": {"clientAuth": client_auth}}
    sessions["users"] = [{"name": "default", "enabled": False}, user]
    assert violations_of("prod", config) == []
