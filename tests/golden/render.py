"""Rendering of a golden spec through the real components, with Pulumi's mocks in place of the engine."""

import json
from collections.abc import Mapping
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Any
from unittest import mock

import pulumi
import yaml

from tests.unit.components.recording import STACK, Program, record
from valkey_components import ManagedProvider, create_instances
from valkey_components.settings import Settings, create_namespace, parse

SPECS = Path(__file__).parent / "specs"
MANIFESTS = Path(__file__).parent / "manifests"
#: Replaces the digests of the code, so that editing the agent or a script does not change the manifests.
CODE_DIGEST = "<code-digest>"


def spec_names() -> list[str]:
    """Return the file names of all specs, sorted. A spec and its manifest have the same file name."""
    return sorted(path.name for path in SPECS.glob("*.yaml"))


def stale_manifests() -> list[Path]:
    """Return the files in `manifests/` that have no spec."""
    return sorted(path for path in MANIFESTS.glob("*") if path.name not in spec_names())


def settings_of(spec_name: str) -> Settings:
    """Return the parsed stack config of a spec. Raises ValueError if it is invalid."""
    return _parse(yaml.safe_load((SPECS / spec_name).read_text()))


def _parse(config: Mapping[str, Any]) -> Settings:
    problems, settings = parse({key: json.dumps(value) for key, value in config.items()})
    if settings is None:
        raise ValueError(f"invalid stack config: {'; '.join(problems)}")
    return settings


def record_config(config: Mapping[str, Any], stack: str = STACK) -> Program:
    """Return every resource that the program registers for a stack config. Raises ValueError if it is invalid."""
    settings = _parse(config)
    return record(lambda: _declare(settings), stack=stack)


@cache
def resources(spec_name: str) -> Program:
    """Return every resource that the program registers for a spec. Raises ValueError if the spec is invalid."""
    settings = settings_of(spec_name)
    # The digest is replaced before rendering, because the Pod template's revision is a hash that includes it.
    with mock.patch("valkey_components.manifests.pod.code.digest_of", return_value=CODE_DIGEST):
        return record(lambda: _declare(settings))


def render(spec_name: str) -> str:
    """Return the Kubernetes objects of a spec as YAML documents, sorted by kind and name, with sorted keys."""
    objects = [_abbreviate(one.inputs) for one in resources(spec_name) if one.type.startswith("kubernetes:")]
    objects.sort(key=lambda one: (one["kind"], one["metadata"]["name"]))
    header = f"# Generated from ../specs/{spec_name} by `make golden`. Do not edit.\n"
    return header + yaml.dump_all(objects, Dumper=_Dumper, explicit_start=True, allow_unicode=True, width=1000)


def _declare(settings: Settings) -> None:
    """Declare the same resources as the project's `__main__.py`."""
    provider = ManagedProvider("kubernetes", settings.connection)
    namespace = create_namespace(settings)
    create_instances(settings.instances, lambda _: pulumi.ResourceOptions(providers=[provider], depends_on=[namespace]))


def _abbreviate(manifest: dict[str, Any]) -> dict[str, Any]:
    """Replace the catalog of server defaults and the dashboard in a ConfigMap with their hashes.

    They are long, repeat in every instance, and are reviewed in their source files. The hash still reveals a change.
    """
    if manifest["kind"] != "ConfigMap":
        return manifest
    data = dict(manifest.get("data", {}))
    for key, text in data.items():
        if key == "defaults.json" or "grafana_dashboard" in manifest["metadata"]["labels"]:
            data[key] = f"<sha256:{sha256(text.encode()).hexdigest()[:16]}>"
    return {**manifest, "data": data}


class _Dumper(yaml.SafeDumper):
    """A YAML dumper that writes multi-line strings as literal blocks."""


def _represent_string(dumper: yaml.SafeDumper, text: str) -> yaml.ScalarNode:
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style="|" if "\n" in text else None)


_Dumper.add_representer(str, _represent_string)
