"""Rotation of the Sentinel user's password on the local server."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from valkeyctl.agent.config.acl import (
    applied_sentinel_hashes,
    desired_sentinel_hashes,
    mounted_sentinel_hashes,
    record_sentinel_hashes,
    write_acl_file,
)
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.server.client import MalformedReplyError, RawErrorReply
from valkeyctl.agent.threads import Worker

if TYPE_CHECKING:
    from valkeyctl.agent.failover.sentinel.mode import SentinelMode

SENTINEL_USER_POLL_S = 2.0


class SentinelUserSync:
    """The loop that keeps the local server accessible to the Sentinels while their password changes."""

    def __init__(self, local: LocalMember, sentinels: SentinelMode) -> None:
        self._local, self._environment, self._log = local, local.environment, local.log
        self._sentinels = sentinels

    def run(self, worker: Worker) -> None:
        """Call `sync` periodically until the agent stops."""
        while worker.keep_running(SENTINEL_USER_POLL_S):
            with suppress(OSError):  # A transient volume error is retried on the next pass.
                self.sync()

    def sync(self) -> None:
        """Add a changed password to the accepted ones, and drop the old ones once no Sentinel needs them.

        Raises OSError.
        """
        applied, desired = applied_sentinel_hashes(self._environment), desired_sentinel_hashes(self._environment)
        mounted = mounted_sentinel_hashes(self._environment)
        if desired != applied:
            if self._reload_acl():
                record_sentinel_hashes(self._environment, desired)
                if set(desired) - set(applied):
                    self._log.info(
                        "sentinels",
                        "added the new Sentinel password; the previous ones stay valid until all Sentinels use it",
                    )
        elif 0 < len(mounted) < len(applied) and self._sentinels.finish_rotation():
            # Record first, because the ACL file is rendered from the recorded hashes.
            record_sentinel_hashes(self._environment, mounted)
            if self._reload_acl():
                self._log.info("sentinels", "removed the previous Sentinel passwords: all Sentinels use the new one")
            else:
                record_sentinel_hashes(self._environment, applied)

    def _reload_acl(self) -> bool:
        """Render the ACL file, run `ACL LOAD`, and return whether both succeeded."""
        try:
            with self._local.connect() as link:
                write_acl_file(self._environment)
                reply = link.execute(("ACL", "LOAD"))[0]
        except (OSError, MalformedReplyError, ValueError):
            return False  # A server that is down gets the current passwords when it starts.
        if isinstance(reply, RawErrorReply):
            self._log.warning("sentinels", f"ACL LOAD failed: {reply.text}")
            return False
        return True
