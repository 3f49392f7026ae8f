"""The preview of what a client without a password may do."""

from valkeyctl.dataplane.auth.acl import SENTINEL_CHANNEL_GUARD
from valkeyctl.operations.inputs.change import Change


def preview_open_users(change: Change) -> None:
    """Log all rules of each user that needs no password, if the user is new or has changed. Sends no request.

    This is a check because Pulumi calls no `diff` for a new instance.
    """
    for user in change.new.users:
        if user.enabled and user.nopass and user not in change.old.users:
            rules = user.rules.removesuffix(" ".join(SENTINEL_CHANNEL_GUARD)).strip()
            line = f"let any client without a password act as user {user.name}, with the rules: {rules or 'none'}"
            change.engine.log_planned(line, warn=True)
