"""A single copy of a running source, which is either current or fails."""

import time
from collections.abc import Callable, Sequence
from functools import partial

from valkeyctl.backup.dataset import Dataset
from valkeyctl.backup.follow import cutover
from valkeyctl.backup.follow.mirror import Sides, open_mirror
from valkeyctl.backup.follow.rules import Info, identity_of, is_written
from valkeyctl.backup.follow.shard import TrackingDeniedError
from valkeyctl.backup.report import PermanentError, Reporter, Throttle
from valkeyctl.backup.restore.copy import Restored, restore, retrying
from valkeyctl.backup.restore.source import Source
from valkeyctl.dataplane.command_counts import has_saved
from valkeyctl.dataplane.wait import FAST_POLL_S

#: How often a source that does not report its changes is copied before it counts as being written.
MAX_COPIES = 3
_STOP_WRITES = "Stop the clients that write to the source, and run `pulumi up` again."


def copy_source(
    sides: Sides, report: Reporter, before_write: Callable[[Dataset], None], *, timeout_s: float
) -> Restored:
    """Replace the instance's data with that of a source which has accepted no write for `QUIET_S`.

    A source that stays unchanged is only read, with `SOURCE_COMMANDS`. Otherwise the copy catches up as a cutover
    does. Raises PermanentError if the writes continue for `timeout_s` seconds after that, or like `restore`.
    """
    observe = partial(retrying, partial(_observe, sides.source), report)
    denial = None
    for _ in range(MAX_COPIES):
        before = observe()
        quiet_at = time.monotonic() + cutover.QUIET_S
        copy = restore(sides.source, sides.writer, report, before_write)
        time.sleep(max(0.0, quiet_at - time.monotonic()))
        if _is_unchanged(before, observe()):
            return copy
        report.progress(f"the source {sides.source} may have changed during the copy, catching up")
        try:
            return retrying(partial(_catch_up, sides, report, timeout_s), report)
        except TrackingDeniedError as error:
            denial = error
    raise PermanentError(
        f"the source {sides.source} does not become quiet, so the copy would lack writes",
        cause=f"it changed or was saved during each of {MAX_COPIES} copies, and denies CLIENT TRACKING, with which the "
        f"copy would catch up ({denial and denial.cause})",
        remedy=_STOP_WRITES,
    )


def _observe(source: Source) -> list[Info]:
    servers: list[Info] = []
    for address in source.discover():
        with source.connect(address) as server:
            servers.append(server.full_info())
    return servers


def _is_unchanged(before: Sequence[Info], after: Sequence[Info]) -> bool:
    """Return whether no server can have been written. A save is no write, but it would hide one."""
    if list(map(identity_of, before)) != list(map(identity_of, after)):
        return False
    pairs = zip(before, after, strict=True)
    return not any(has_saved(old, new) or is_written(old, new, has_reports=False) for old, new in pairs)


def _catch_up(sides: Sides, report: Reporter, timeout_s: float) -> Restored:
    throttle = Throttle(report)
    with open_mirror(sides) as mirror:
        while not mirror.has_passed:
            mirror.step()
            throttle.progress(mirror.describe())
        end = cutover.Cutover(mirror, cutover.QUIET_S)
        fails_at = time.monotonic() + timeout_s
        while (copy := end.attempt()) is None:
            if mirror.written_at > fails_at:
                raise PermanentError(
                    f"the source {sides.source} does not become quiet, so the copy would lack writes",
                    cause=f"it has kept accepting writes for {timeout_s:g} s",
                    remedy=f"{_STOP_WRITES} To copy while they write, set `bootstrap.source.follow: true`.",
                )
            remaining_s = max(0.0, fails_at - time.monotonic())
            throttle.progress(f"waiting up to {remaining_s:.0f} s for the writes to the source to stop")
            time.sleep(0 if mirror.is_busy else FAST_POLL_S)
            mirror.step()
        return copy
