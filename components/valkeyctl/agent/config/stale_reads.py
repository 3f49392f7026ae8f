"""The rejection of reads by a member that has never had the data (ADR 12).

By default, a replica without a link serves what it has, so a new one would report every key as missing. Where there
may be data, a server therefore starts with `replica-serve-stale-data no`, and replies MASTERDOWN. It gets the
configured value once it has the data, so that it keeps serving reads during a failover.
"""

from valkeyctl.agent.config import acl
from valkeyctl.agent.config.live import ConfigSetError, config_set
from valkeyctl.agent.files import AppliedConfig
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.server.state import ServerState
from valkeyctl.dataplane.connection.wire import MalformedReplyError
from valkeyctl.dataplane.settings import STALE_READS_DIRECTIVE, read_directives

SOURCE = "config"


def lacks_data(server: ServerState, *, lacked_data: bool) -> bool:
    """Return whether a serving server lacks its shard's data, given the result for the previous poll. Pure.

    A dataset can be empty, so a server without keys also has the data if it serves as a primary or has synced.
    """
    if server.has_keys:
        return False
    if server.is_primary:
        # A cluster node without slots is about to become a replica, or to receive its first slots.
        return bool(server.nodes) and not server.own_line.has_slots
    has_synced = server.link_up or server.link_down_s is not None
    return lacked_data and not has_synced


class StaleReadSwitch:
    """The listener of the monitor that keeps `replica-serve-stale-data` off while the server lacks the data."""

    def __init__(self, local: LocalMember) -> None:
        self._local = local
        self._applied = AppliedConfig(local.environment.run)

    def on_poll(self, state: ServerState) -> None:
        """Change the directive if the poll requires it, and then admit replicas.

        The next poll repeats a failed change of the directive, and `UserSync` one of the ACL.
        """
        lacked_data = self._applied.lacks_data
        if not state.serving or lacks_data(state, lacked_data=lacked_data) == lacked_data:
            return
        environment = self._local.environment
        refused_replicas = acl.refuses_replicas(environment)
        try:
            configured = read_directives(self._applied.live).get(STALE_READS_DIRECTIVE, "yes")
            with self._local.connect() as link:
                config_set(link, {STALE_READS_DIRECTIVE: configured if lacked_data else "no"})
                self._applied.set_lacks_data(lacks_data=not lacked_data)
                if refused_replicas:
                    acl.write_acl_file(environment)
                    acl.load_acl_file(link)
        except (OSError, ValueError, MalformedReplyError, ConfigSetError) as error:
            self._local.log.warning(SOURCE, f"cannot switch {STALE_READS_DIRECTIVE}, and will try again: {error}")
