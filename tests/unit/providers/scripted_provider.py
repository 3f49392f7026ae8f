"""A provider for tests that run Pulumi's real server, which unpickles it by importing this module."""

import time
from pathlib import Path

from pulumi.dynamic import CreateResult, DiffResult

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.providers.base import Props, Provider
from valkeyctl.providers.pulumi_compat import engine

USER_ERROR = ValkeyctlError("the Secret is missing", where="sessions", remedy="Create it.")


class ScriptedProvider(Provider):
    """Fails or logs as `action` says, runs for `steps` steps of 0.2 s, and deletes `file`."""

    def on_create(self, props: Props) -> CreateResult:
        action = props.get("action")
        if action == "user error":
            raise USER_ERROR
        if action == "bug":
            raise KeyError("a bug")
        if action == "log":
            engine().progress("halfway")
            engine().info("joined 2 nodes")
        for _ in range(int(props.get("steps") or 0)):
            engine().check_interrupted()
            time.sleep(0.2)
        return CreateResult("id", {})

    def on_diff(self, olds: Props, news: Props) -> DiffResult:  # noqa: ARG002
        engine().log_planned("switch over")
        return DiffResult(changes=False)

    def on_delete(self, props: Props) -> None:
        Path(props["file"]).unlink()
