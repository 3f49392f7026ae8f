"""A bare Pulumi program: it declares the Kubernetes objects in `objects.json` as typed resources, and nothing else.

`dev.bench.pulumi_overhead` runs this file as the `__main__.py` of a project, and writes `objects.json` next to it.
"""

import json
import re
from functools import reduce
from pathlib import Path
from typing import Any

import pulumi
import pulumi_kubernetes as kubernetes


def arguments(inputs: dict[str, Any]) -> dict[str, Any]:
    """Convert top-level camelCase keys to argument names. The SDK accepts camelCase below the top level."""
    return {re.sub("[A-Z]", lambda match: f"_{match[0].lower()}", key): value for key, value in inputs.items()}


def main() -> None:
    """Declare the provider, and then the objects in stages. Each stage depends on the one before it."""
    document = json.loads(Path("objects.json").read_text())
    provider = kubernetes.Provider("kubernetes", **arguments(document["provider"]))
    previous: list[pulumi.Resource] = []
    for stage in document["stages"]:
        depends_on, previous = previous, []
        for item in stage:
            # `kubernetes:rbac.authorization.k8s.io/v1:Role` is the class `kubernetes.rbac.v1.Role`.
            _, group, version, kind = re.split("[:/]", item["type"])
            resource_class: Any = reduce(getattr, (group.partition(".")[0], version, kind), kubernetes)
            opts = pulumi.ResourceOptions(
                provider=provider, depends_on=depends_on, ignore_changes=item["ignoreChanges"]
            )
            previous.append(resource_class(item["inputs"]["metadata"]["name"], **arguments(item["inputs"]), opts=opts))


if __name__ == "__main__":
    main()
