"""The fence of a source that is an instance of the same stack: a lockout that its own updates keep (ADR 36)."""

from dataclasses import dataclass, replace

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.records.desired_state import DesiredState
from valkeyctl.kube.records.lockout import LockoutState, read_lockout, read_successor, write_lockout
from valkeyctl.operations.inputs.props import InstanceRef
from valkeyctl.operations.inputs.session import dialer_of, hold_update_lease, read_published_state
from valkeyctl.operations.steps.bootstrap.lockout import AllMembers
from valkeyctl.operations.steps.updater import UpdateContext


@dataclass(frozen=True)
class SourceFence:
    """The fence of the instance `source` by `successor`. The methods are idempotent, and raise ValkeyctlError."""

    api: Api
    successor: InstanceRef
    source: str
    context: UpdateContext

    def apply(self) -> None:
        """Lock the source's clients out, and return when none of its members can accept a write from them."""
        # The same `pulumi up` may be updating the source, which must not find its clients locked out halfway.
        with hold_update_lease(self.api, self._ref_of(self._read_state()), self.context.engine):
            members = self._members(self._read_state())
            # A member that is down would confirm nothing, while the others keep the clients out.
            members.confirm(f"respond in {self.source}", lambda one: one.call(("PING",)))
            if not self.request():
                raise ValkeyctlError(
                    f"{self.source} cannot be fenced",
                    cause="it is being restored, or has moved to another instance",
                    remedy=f"Check it with `valkeyctl status {self.source}`.",
                )
            members.lock_clients_out()

    def request(self) -> bool:
        """Instruct the source's agents to lock clients out. Return False if it has a lockout for another reason."""
        if read_lockout(*self._scope) in (LockoutState.UNKNOWN, LockoutState.ENDED):
            write_lockout(*self._scope, locked=True, successor=self.successor.instance)
        return self._is_applied()

    def lift(self) -> bool:
        """Let the source admit clients again if the successor has fenced it, and return whether it had."""
        if is_applied := self._is_applied():
            write_lockout(*self._scope, locked=False)
        return is_applied

    @property
    def _scope(self) -> tuple[Api, str, str]:
        return self.api, self.successor.namespace, self.source

    def _is_applied(self) -> bool:
        return read_successor(*self._scope) == self.successor.instance

    def _read_state(self) -> DesiredState:
        state = read_published_state(self.api, replace(self.successor, instance=self.source))
        if state is None:
            raise ValkeyctlError(
                f"{self.source} cannot be fenced",
                cause="it is not deployed",
                remedy=f"Run `pulumi up` with {self.source} and `bootstrap` in the spec.",
            )
        return state

    def _ref_of(self, state: DesiredState) -> InstanceRef:
        return replace(self.successor, instance=self.source, owner=state.owner, credentials=state.credentials)

    def _members(self, state: DesiredState) -> AllMembers:
        discovery = MemberDiscovery(*self._scope, state.port)
        return AllMembers(state.members, discovery, dialer_of(self._ref_of(state), self.api), self.context)
