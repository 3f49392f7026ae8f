"""The example stacks through the CI commands: deploy it, change it, and check the change against its profile."""

import copy
from typing import Any

import pytest

from tests.e2e.deployment.example_environment import Environment
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.journeys import backups
from tests.unit.policies.stack_files import Config

#: The StorageClass of the local cluster.
STORAGE_CLASS = "local-path"


def scaled_down(config: Config) -> Config:
    """Shrink the config for a small machine: one instance, little memory, and the default images."""
    result = copy.deepcopy(config)
    resources = {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "64Mi"}}
    instance: dict[str, Any] = result["valkey:instances"]["sessions"]
    defaults: dict[str, Any] = result.get("valkey:defaults", {})
    for section in (defaults, instance):
        section.pop("image", None)
        section.pop("agent", None)
        section.pop("exporter", None)
        if "backup" in section:
            section["backup"] |= {"destination": backups.SPEC["destination"]}
        if "persistence" in section:
            section["persistence"] = {**section["persistence"], "size": "256Mi", "storageClassName": STORAGE_CLASS}
    result["valkey:instances"] = {"sessions": {**instance, "resources": resources, "replicas": 1}}
    return result


def changed(config: Config, original: Config) -> Config:
    """Return the deployed config with the original stack's images and one changed setting."""
    result = copy.deepcopy(config)
    defaults = original.get("valkey:defaults", {})
    images = {key: defaults[key] for key in ("image", "agent", "exporter") if key in defaults}
    result["valkey:instances"]["sessions"] |= {"config": {"maxmemory-policy": "volatile-lru"}, **images}
    return result


# A journey uses the staging profile.
@pytest.mark.parametrize("name", ["dev", "prod"])
def test_change_to_deployed_stack_passes_its_profile(sandbox: Sandbox, kube: Kube, name: str) -> None:
    environment = Environment(sandbox, name)
    environment.approve(STORAGE_CLASS)
    deployed = scaled_down(environment.config)
    environment.declare(deployed)
    backups.create_volume(kube, sandbox.namespace)
    environment.stack.up()

    no_drift = environment.ci("drift")
    assert no_drift.code == 0, no_drift.output

    environment.declare(changed(deployed, environment.config))
    clean = environment.ci("preview")
    assert clean.code == 0, clean.output
    assert "✅ valkey@" in clean.output
    assert "[advisory]" not in clean.output
    assert "[mandatory]" not in clean.output

    kube.delete("poddisruptionbudgets", sandbox.namespace, "sessions")
    drifted = environment.ci("drift")
    assert drifted.code != 0, drifted.output
    if name == "dev":
        # The production stack uses images that the local cluster does not have.
        back = environment.ci("up")
        assert back.code == 0, back.output
        assert kube.get("poddisruptionbudgets", sandbox.namespace, "sessions") is not None

        renamed = copy.deepcopy(deployed)
        renamed["valkey:instances"]["others"] = renamed["valkey:instances"].pop("sessions")
        environment.declare(renamed)
        lossy = environment.ci("preview")
        assert "[advisory] data-kept" in lossy.flattened, lossy.output
        assert f"StatefulSet {sandbox.namespace}/sessions-s0: would be deleted" in lossy.flattened, lossy.output

        environment.limit_slots(4000)
        larger = copy.deepcopy(deployed)
        larger["valkey:instances"]["sessions"]["shards"] += 1
        environment.declare(larger)
        assert "[advisory] slots-moved" in environment.ci("preview").flattened
