"""A request for tests that call a provider's hook directly."""

from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.providers.pulumi_compat import PulumiEngine
from valkeyctl.providers.replace_guard import ResourceKey
from valkeyctl.providers.run import Request, Run


def first_request(engine: Engine | None = None) -> Request:
    """Return the first request of a run. It logs to `engine`, by default to standard error."""
    return Request(
        Run(), ResourceKey("Provider", "", "valkey", "sessions", None), PulumiEngine(None) if engine is None else engine
    )
