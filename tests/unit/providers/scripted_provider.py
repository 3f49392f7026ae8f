"""A provider for tests that run Pulumi's real server, which unpickles it by importing this module."""

import time
from pathlib import Path

from pulumi.dynamic import CreateResult, DiffResult

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.providers.base import Props, Provider
from valkeyctl.providers.run import Request

USER_ERROR = ValkeyctlError("the Secret is missing", where="sessions", remedy="Create it.")


class ScriptedProvider(Provider):
    """Fails or logs as `action` says, runs for `steps` steps of 0.2 s, and deletes `file`."""

    def on_create(self, props: Props, request: Request) -> CreateResult:
        action = props.get("action")
        if action == "user error":
            raise USER_ERROR
        if action == "bug":
            raise KeyError("a bug")
        if action == "log":
            request.engine.progress("halfway")
            request.engine.info("joined 2 nodes")
        for _ in range(int(props.get("steps") or 0)):
            request.engine.check_interrupted()
            time.sleep(0.2)
        return CreateResult("id", {})

    def on_diff(self, olds: Props, news: Props, request: Request) -> DiffResult:  # noqa: ARG002
        request.engine.log_planned("switch over")
        return DiffResult(changes=False)

    def on_delete(self, props: Props, request: Request) -> None:  # noqa: ARG002
        Path(props["file"]).unlink()
