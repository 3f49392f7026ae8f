"""The way from the workloads' outputs to the preview of the resource that replaces their Pods (ADR 34).

Pulumi applies transforms after the program has computed a template's revision, so only the outputs show them.
"""

from __future__ import annotations

from valkeyctl.kube.records.serialization import decode
from valkeyctl.operations.inputs.templates import PlannedTemplate
from valkeyctl.providers.base import Props
from valkeyctl.providers.resources.assignment import TEMPLATES_KEY
from valkeyctl.providers.run import Request


def take_templates(news: Props, request: Request) -> Props:
    """Keep the templates for `diff`, and return the other inputs. In the state, they would change with every write."""
    planned: Props = news.get(TEMPLATES_KEY) or {}
    request.run.templates[request.key] = {name: decode(PlannedTemplate, value) for name, value in planned.items()}
    return {key: value for key, value in news.items() if key != TEMPLATES_KEY}
