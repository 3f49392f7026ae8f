"""Errors of the data plane."""

from dataclasses import KW_ONLY, dataclass, field
from enum import Enum, auto


class WaitReason(Enum):
    """The cause of a `Wait`. Only causes that a caller handles differently have their own value."""

    OTHER = auto()
    POD_MISSING = auto()
    """The member has no running Pod."""
    REPLICA_SYNC = auto()
    """A replica has not finished synchronizing with its primary."""
    PRIMARY_UNDECIDED = auto()
    """The Sentinels or the holder of the primary Lease have not chosen a primary yet."""


@dataclass(eq=False)
class ValkeyctlError(Exception):
    """The base class of errors that are shown to the user without a traceback. Must never contain a secret.

    `str(error)` is one line, for logs and the status. `render` returns the form for a terminal.

    Attributes:
        what: What failed.
        where: The instance, Pod, host or configuration path, or "" if `what` already names it.
        cause: Why it failed, as Kubernetes or Valkey reported it, or "" if `what` is self-explanatory.
        remedy: How to fix it, or "".
    """

    what: str
    _: KW_ONLY
    where: str = ""
    cause: str = ""
    remedy: str = ""

    @property
    def problem(self) -> str:
        """Return what failed and why, on one line. Use it as the cause of another error."""
        return f"{self.what}: {self.cause}" if self.cause else self.what

    @property
    def message(self) -> str:
        """Return the problem and the remedy on one line, without the location."""
        return f"{self.problem.rstrip('.')}. {self.remedy}" if self.remedy else self.problem

    def render(self) -> str:
        """Return what failed, the cause and the fix on separate lines. Empty parts are omitted."""
        lines = [f"{self.where}: {self.what}" if self.where else self.what]
        for label, text in (("cause:", self.cause), ("fix:  ", self.remedy)):
            if text:
                lines.append(f"  {label} " + text.replace("\n", "\n         "))
        return "\n".join(lines)

    def __str__(self) -> str:
        return f"{self.where}: {self.message}" if self.where else self.message


class InvalidSlotsError(ValkeyctlError, ValueError):
    """A string is not a valid slot set, or a layout does not cover every slot exactly once."""


class UnreachableError(ValkeyctlError):
    """Communication with a server failed. The server may still exist and hold data."""


class ConnectFailedError(UnreachableError):
    """DNS, routing, TLS or the port-forward failed, or the server closed the connection."""


class NotListeningError(ConnectFailedError):
    """The connection was refused: the server is not running or not listening yet."""


class TooManyClientsError(ConnectFailedError):
    """The server is running, but rejects new connections because it has reached `maxclients`."""


class ReplyTimeoutError(UnreachableError):
    """The server did not reply before the timeout."""


class InvalidReplyError(UnreachableError):
    """The reply is not valid RESP, or does not come from the expected kind of server."""


class AccessDeniedError(ValkeyctlError):
    """The server denied access."""


class AuthFailedError(AccessDeniedError):
    """The user name or password is wrong, missing or unexpected."""


class NoPermissionError(AccessDeniedError):
    """The user's ACL rules do not allow a command (NOPERM)."""


class ReplyError(ValkeyctlError):
    """The server returned an error reply."""


class LoadingError(ReplyError):
    """The server is still loading its dataset: it is live but not ready."""


class BusyError(ReplyError):
    """A script, function or module command has been running for longer than `busy-reply-threshold`."""


@dataclass(eq=False, kw_only=True)
class _ReconcileError(ValkeyctlError):
    """The base class of errors that end a reconcile before it reaches the desired state.

    `view` is the last observation, whose type depends on the topology.
    """

    view: object = field(default=None, repr=False)


class BlockedError(_ReconcileError):
    """The reconcile needs a decision by the user. All steps that were possible without it have been applied."""


class ChangeRefusedError(ValkeyctlError):
    """The program requests a change that cannot be applied safely."""


class MigrationRefusedError(BlockedError):
    """A slot cannot migrate safely between the running servers. Updated Pods may allow it."""


@dataclass(eq=False, kw_only=True)
class DeadlineExceededError(_ReconcileError):
    """The desired state was not reached in time.

    `pending` describes what was still outstanding, for callers that write their own message; it defaults to `what`.
    `wait_reasons` are the reasons of the waits that it lists.
    """

    pending: str = ""
    wait_reasons: frozenset[WaitReason] = frozenset()

    def __post_init__(self) -> None:
        self.pending = self.pending or self.problem


class ReconcileInterruptedError(_ReconcileError):
    """The caller stopped the reconcile, e.g. because its parent exited or it lost the Lease. Safe to resume."""
