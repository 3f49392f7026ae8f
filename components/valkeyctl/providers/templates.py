"""The way from the workloads' outputs to the preview of the resource that replaces their Pods (ADR 34).

Pulumi applies transforms after the program has computed a template's revision, so only the outputs show them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol

import pulumi

from valkeyctl.kube.records.serialization import decode, encode
from valkeyctl.operations.observe.pending import PlannedTemplate
from valkeyctl.providers.base import Props
from valkeyctl.providers.pulumi_compat import OutputState, output_of, state_of
from valkeyctl.providers.run import Request

_KEY = "planned_templates"


class Workload(Protocol):
    """A StatefulSet or a Deployment of Pulumi's Kubernetes provider."""

    @property
    def metadata(self) -> pulumi.Output[Any]:
        """The metadata after the write. In a preview, that is a dry run at the API server."""
        ...

    @property
    def spec(self) -> pulumi.Output[Any]:
        """The spec after the write."""
        ...


def templates_input(workloads: Mapping[str, Workload]) -> Props:
    """Return the input with the `PlannedTemplate` of each workload, by name. It is always known."""

    async def value() -> OutputState:
        return OutputState({name: encode(await _planned(workload)) for name, workload in workloads.items()})

    return {_KEY: output_of(value())}


async def _planned(workload: Workload) -> PlannedTemplate:
    metadata = (await state_of(workload.metadata)).value
    spec = (await state_of(workload.spec)).value
    if not (metadata and spec and metadata.get("generation")):
        return PlannedTemplate()
    return PlannedTemplate.of(int(metadata["generation"]), spec["template"])


def take_templates(news: Props, request: Request) -> Props:
    """Keep that input for `diff`, and return the other inputs. In the state, it would change with every generation."""
    planned: Props = news.get(_KEY) or {}
    request.run.templates[request.key] = {name: decode(PlannedTemplate, value) for name, value in planned.items()}
    return {key: value for key, value in news.items() if key != _KEY}
