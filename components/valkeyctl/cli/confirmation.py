"""The question that every command asks before it changes an instance."""

import sys

import click

from valkeyctl.dataplane.errors import ValkeyctlError


def confirm(change: str, *, yes: bool) -> None:
    """Print what is about to change, and return once the user has agreed, or at once if `yes` is true.

    It writes to standard error, so that `--json` output stays valid. Call it before acquiring the reconcile Lease,
    which would block the agents' repairs while the question is open.

    Args:
        change: Full sentences that name the instance, its namespace and the effect.
        yes: The value of `--yes`.

    Raises:
        ValkeyctlError: The user declined, or there is no terminal on which to ask.
    """
    click.echo(change, err=True)
    if yes:
        return
    if not _has_terminal():
        raise ValkeyctlError(
            "nothing was changed",
            cause="the command needs a confirmation, and standard input is not a terminal",
            remedy="Pass `--yes` to confirm the change above.",
        )
    if not click.confirm("Continue?", default=False, err=True):
        raise ValkeyctlError("nothing was changed", cause="the change was not confirmed")


def _has_terminal() -> bool:
    return sys.stdin.isatty()
