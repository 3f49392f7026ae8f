"""What a user does after an upload: the lines for the spec, and the removal of the copy. Pure."""

import shlex

import yaml

from valkeyctl.cli.upload.files import LocalData
from valkeyctl.cli.upload.objects import Target
from valkeyctl.kube.api.objects import Object


def bootstrap_spec(data: LocalData, target: Target) -> Object:
    """Return the `bootstrap` key that restores the upload."""
    if data.backup:
        return {"bootstrap": {"backup": {"name": data.backup, "pvc": {"claimName": target.name, "path": ""}}}}
    (file,) = data.files
    return {"bootstrap": {"rdb": {"file": file.name, "sha256": file.sha256, "pvc": {"claimName": target.name}}}}


def spec_lines(data: LocalData, target: Target) -> str:
    """Return `bootstrap_spec` in YAML."""
    return yaml.safe_dump(bootstrap_spec(data, target), sort_keys=False).rstrip()


def describe_removal(target: Target, kubeconfig: str | None, context: str | None, *, is_new_namespace: bool) -> str:
    """Return how to delete the copy, with the options that selected its Kubernetes cluster."""
    options = [f"--{name}={value}" for name, value in (("kubeconfig", kubeconfig), ("context", context)) if value]
    command = shlex.join(["kubectl", *options, "-n", target.namespace, "delete", "pvc", target.name])
    text = f"After `pulumi up` has restored it, remove `bootstrap`, and delete the copy:\n  {command}"
    if is_new_namespace:
        text += f"\nThis command has created namespace {target.namespace}, so `pulumi destroy` will keep it."
    return text
