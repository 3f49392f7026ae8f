"""A running Redis or Valkey as the origin of a restore: its credentials, and the discovery of its primaries."""

import ipaddress
import ssl
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Self

from valkeyctl.backup.connection import Connection, RejectedError, UnavailableError
from valkeyctl.backup.dataset import Dataset
from valkeyctl.backup.report import PermanentError
from valkeyctl.backup.restore.origin import Contents
from valkeyctl.dataplane.auth.acl import DEFAULT, SOURCE_COMMANDS
from valkeyctl.dataplane.cluster.slots.layout import SlotSet, union
from valkeyctl.dataplane.connection.tls import CA_FILE, CERT_FILE, KEY_FILE
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.kube.labels import PASSWORD_KEY

_CONNECT_REMEDY = (
    "Check `host`, `port` and `tls` in `bootstrap.source`, and that firewalls and NetworkPolicies let the Job connect "
    "to the source. In a cluster, it connects to each primary at the address that `CLUSTER SLOTS` returns."
)
_AUTH_REMEDY = "Check `username` and `passwordSecret` in `bootstrap.source`. A trailing newline is part of a password."


@dataclass(frozen=True, kw_only=True)
class Source:
    """The address and credentials of a standalone server, or of any node of a cluster.

    Attributes:
        user: The ACL user, or "" for the default user.
        server_name: The name for which the certificates must be valid, or "" to derive it from the addresses.
        route: Returns where to connect for an address, such as the local end of a port-forward.
    """

    address: Address
    user: str = ""
    password: bytes | None = field(default=None, repr=False)
    tls: ssl.SSLContext | None = field(default=None, repr=False)
    server_name: str = ""
    route: Callable[[Address], Address] = lambda address: address

    @classmethod
    def with_secrets(cls, secrets: Path, address: Address, *, user: str, tls: bool, server_name: str) -> Self:
        """Return a source with the password and TLS files in `secrets`. Raises PermanentError if they are invalid."""
        password_file = secrets / PASSWORD_KEY
        return cls(
            address=address,
            user=user,
            password=password_file.read_bytes() if password_file.exists() else None,
            tls=_tls_context(secrets) if tls else None,
            server_name=server_name,
        )

    def __str__(self) -> str:
        return str(self.address)

    @contextmanager
    def open(self) -> Generator[Contents]:
        """Query each primary. On exit, raises UnavailableError if slots have moved. See `Origin.open`."""
        primaries = self.discover()
        dataset = Dataset.from_info([self._info(address) for address in primaries])
        # A server may close a connection that is idle while the other shards are copied, so each is opened on demand.
        yield Contents(dataset, [partial(self.connect, address) for address in primaries])
        if self.discover() != primaries:
            raise UnavailableError(
                f"the slots of the source {self} moved during the copy, so keys may have been missed",
                remedy="Try again when no failover or slot migration is in progress.",
            )

    def discover(self) -> dict[Address, SlotSet]:
        """Return the servers that together have all keys, and the slots of each.

        Raises UnavailableError if the data is incomplete at the moment, and PermanentError.
        """
        with self.connect(self.address) as seed:
            info = seed.info()
            if "sentinel" in (info.get("redis_mode"), info.get("server_mode")):
                raise PermanentError(
                    f"{seed.name} is a Sentinel", remedy="Set `bootstrap.source` to the primary that it monitors."
                )
            if info.get("cluster_enabled") != "1":
                return {self.address: SlotSet.all()}
            primaries: dict[Address, SlotSet] = {}
            for first, last, (host, port, *_), *_ in seed.call(("CLUSTER", "SLOTS")):
                # A node that does not know its own address returns none.
                primary = Address(host.decode() if host else self.address.host, port)
                primaries[primary] = primaries.get(primary, SlotSet()) | SlotSet.span(first, last)
            if missing := SlotSet.all() - union(primaries.values()):
                raise UnavailableError(
                    f"{seed.name} is an incomplete cluster",
                    cause=f"no primary serves the slots {missing}",
                    remedy="Repair the source cluster first.",
                )
            return primaries

    @contextmanager
    def connect(self, address: Address) -> Generator[Connection]:
        """Yield an authenticated connection to a server of the source.

        Raises UnavailableError or PermanentError, also for a command of the caller that the source denies.
        """
        name = f"the source {address}"
        # Cluster nodes usually announce IP addresses, while their certificates have the name of the Service.
        server_name = self.server_name or next(
            (host for host in (address.host, self.address.host) if not _is_ip_address(host)), address.host
        )
        routed = self.route(address)
        with Connection.open(
            name, routed.host, routed.port, tls=self.tls, server_name=server_name, remedy=_CONNECT_REMEDY
        ) as connection:
            self._authenticate(connection)
            try:
                yield connection
            except RejectedError as error:
                if error.server != name or error.code not in {"NOAUTH", "NOPERM"}:
                    raise
                if error.code == "NOAUTH":
                    raise PermanentError(
                        f"{name} requires a password", cause=error.cause, remedy=_AUTH_REMEDY
                    ) from error
                rules = " ".join(("~*", *(f"+{command}" for command in SOURCE_COMMANDS)))
                raise PermanentError(
                    f"{name} denied a command",
                    cause=error.cause,
                    remedy=f"Give the user `{self.user or DEFAULT}` the ACL rules `{rules}`.",
                ) from error

    def _info(self, address: Address) -> dict[str, str]:
        with self.connect(address) as server:
            info = server.info()
        if info.get("loading", "0") != "0":
            raise UnavailableError(f"{server.name} is still loading its dataset", remedy="Try again when it is ready.")
        if ServerInfo(info).link_status not in (None, "up"):
            raise UnavailableError(
                f"{server.name} is a replica that is not in sync with its primary",
                remedy="Set `bootstrap.source` to the primary.",
            )
        return info

    def _authenticate(self, connection: Connection) -> None:
        if self.password is None and not self.user:
            return
        try:
            connection.authenticate(self.password or b"", self.user)
        except RejectedError as error:
            # Other replies may quote the password, as that of a server without `AUTH` does.
            cause = error.cause if error.code == "WRONGPASS" else "it has another password, or none"
            raise PermanentError(f"{connection.name} rejected the password", cause=cause, remedy=_AUTH_REMEDY) from None


def _tls_context(secrets: Path) -> ssl.SSLContext:
    ca_file = secrets / CA_FILE
    certificate = secrets / CERT_FILE
    # Unlike `create_default_context`, this accepts the CAs without key usage that many Helm charts generate.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # An intermediate CA is sufficient.
    try:
        if ca_file.exists():
            context.load_verify_locations(ca_file)
        else:
            context.load_default_certs()
        if certificate.exists():
            context.load_cert_chain(certificate, secrets / KEY_FILE, password="")
    except OSError as error:
        raise PermanentError(
            "the TLS files of the source are invalid",
            cause=str(error),
            remedy="Check that the Secrets in `bootstrap.source.tls` contain PEM certificates and an unencrypted key.",
        ) from error
    return context


def _is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
