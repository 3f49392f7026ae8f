"""The environment of a Job's Pod: its instance, storage and credentials, from the variables in the Pod template."""

import json
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

from valkeyctl.backup.manifest import Creator
from valkeyctl.backup.names import JOB_NAME_VARIABLE
from valkeyctl.backup.report import PermanentError, Reporter
from valkeyctl.backup.scratch import DIRECTORY, Scratch
from valkeyctl.backup.storage import BucketStorage, Storage, storage_from
from valkeyctl.dataplane.connection.client import Credentials
from valkeyctl.dataplane.connection.tls import CA_FILE, CERT_FILE, KEY_FILE, Certificates
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.kube.api.client import Api, connect
from valkeyctl.kube.labels import WorkloadKind, desired_state_name
from valkeyctl.kube.pods.discovery import NamedMemberDiscovery
from valkeyctl.kube.records.desired_state import read_desired_state
from valkeyctl.kube.records.status import read_status

#: Seconds for which a read from the API server is retried. A new Pod's NetworkPolicy may take a moment to apply.
API_RETRY_S = 30.0
#: A CronJob that was suspended starts its last missed Job late, for a yearly schedule by up to a year.
_MAX_START_DELAY_S = 366 * 86400


@dataclass(frozen=True)
class Job:
    """The context of a subcommand. A method raises PermanentError if a variable that it needs is missing.

    Attributes:
        variables: The environment variables.
        report: The writer of the Job's log.
    """

    variables: Mapping[str, str] = field(repr=False, hash=False)
    report: Reporter = field(hash=False)

    @property
    def instance(self) -> str:
        """The name of the instance."""
        return self.required("INSTANCE")

    @property
    def namespace(self) -> str:
        """The namespace of the instance and the Job."""
        return self.required("POD_NAMESPACE")

    @property
    def architecture(self) -> str:
        """`cluster`, `replica` or `failover`."""
        return self.required("VALKEY_ARCHITECTURE")

    @property
    def encoding(self) -> Mapping[str, str]:
        """The instance's `encoding_settings`. No Job may run `CONFIG GET`, which returns the replication password."""
        return json.loads(self.variables.get("VALKEY_ENCODING", "{}"))

    @property
    def is_started_by_hand(self) -> bool:
        """Whether `valkeyctl` or `kubectl create job --from` has created the Job, and not the CronJob's controller.

        The controller ends a Job's name with the scheduled time in minutes since the epoch. Its annotations are not
        on the Pod, and the Pod may not read Jobs.
        """
        name = self.variables.get(JOB_NAME_VARIABLE)
        if not name:
            return False
        minutes = name.rpartition("-")[2]
        return not minutes.isdecimal() or abs(time.time() - 60 * int(minutes)) > _MAX_START_DELAY_S

    @property
    def scratch(self) -> Scratch:
        """The scratch server in the Job's Pod."""
        return Scratch(Path(self.variables.get("SCRATCH_DIR", DIRECTORY)), self.report)

    @cached_property
    def scope(self) -> tuple[Api, str, str]:
        """A client for the Pod's ServiceAccount or $KUBECONFIG, `namespace` and `instance`. Raises KubeconfigError."""
        return connect(None, None).with_retries(API_RETRY_S), self.namespace, self.instance

    def required(self, name: str) -> str:
        """Return the value of an environment variable that must be set."""
        if value := self.variables.get(name):
            return value
        raise PermanentError(f"the environment variable {name} is missing")

    def creator(self) -> Creator:
        """Return the identity of the instance, which selects its backups. Raises KubeError."""
        owner = self.required("INSTANCE_OWNER")
        return Creator.from_status(self.namespace, self.instance, owner, read_status(*self.scope))

    def storage(self) -> Storage:
        """Return the storage that the Job reads or writes, once its server responds. Raises StorageError."""
        storage = storage_from(self.variables)
        if isinstance(storage, BucketStorage):
            storage.await_response()
        return storage

    def endpoints(self) -> Mapping[Member, Endpoint]:
        """Return the endpoints of the members that have a Pod now.

        Raises ValkeyctlError if the instance has no desired state or a request fails.
        """
        state = read_desired_state(*self.scope)
        if state is None:
            raise ValkeyctlError(
                "the instance is not deployed",
                cause=f"ConfigMap {desired_state_name(self.instance)} is missing or empty",
                remedy="Run `pulumi up` to its end.",
            )
        kind = WorkloadKind(self.variables.get("VALKEY_WORKLOAD", WorkloadKind.STATEFULSET))
        return NamedMemberDiscovery(*self.scope, state.members, state.port, kind=kind, skip_forbidden=True)()

    def credentials(self, user: str = "") -> Credentials:
        """Read the certificates and the password of `user`, by default the Job's own. Both can be rotated meanwhile."""
        user = user or self.required("VALKEY_USER")
        tls = self.variables.get("VALKEY_TLS")
        try:
            password = Path(self.required("VALKEY_SYSTEM_SECRET"), user).read_text()
            pems = [Path(tls, name).read_text() for name in (CA_FILE, CERT_FILE, KEY_FILE)] if tls else []
        except OSError as error:
            raise ValkeyctlError(f"cannot read {error.filename}", cause=error.strerror or "") from error
        return Credentials(user, password, Certificates(*pems) if pems else None)
