"""The wait for running servers and Sentinels to load the certificate in a Secret."""

import socket
import ssl
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from typing import cast

from valkeyctl.dataplane.auth.system_secret import decode_data
from valkeyctl.dataplane.connection.pool import CONNECT_TIMEOUT_S, MAX_PARALLEL, TIMEOUT_S, fan_out
from valkeyctl.dataplane.connection.tls import (
    CA_FILE,
    CERT_FILE,
    KEY_FILE,
    PEM_CERTIFICATE,
    Certificates,
    context_of,
    load_pair,
)
from valkeyctl.dataplane.connection.wire import open_tcp
from valkeyctl.dataplane.errors import DeadlineExceededError
from valkeyctl.dataplane.model import CLIENT_PORT, join_names
from valkeyctl.dataplane.sentinel.model import SENTINEL_PORT
from valkeyctl.dataplane.wait import SLOW_POLL_S, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object, path_of, terminating
from valkeyctl.kube.api.portforward import DIRECT, TlsStream, open_tunnel
from valkeyctl.kube.labels import NAME_LABEL, SENTINEL_NAME
from valkeyctl.kube.pods.discovery import is_ready
from valkeyctl.kube.pods.workloads import name_of
from valkeyctl.kube.secrets import mounted_certificates
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.steps.auth.pods import refresh_mounts

LOAD_TIMEOUT_S = 180.0
"""Seconds in which every Pod loads a changed Secret. It covers the kubelet's update and the Sentinels' restarts."""
_PORTS = {"valkey": CLIENT_PORT, SENTINEL_NAME: SENTINEL_PORT}


@dataclass(frozen=True)
class CertificateUsers:
    """The server Pods and Sentinel Pods of a namespace. All methods may raise KubeError."""

    api: Api
    transport: str
    namespace: str
    engine: Engine

    def mounting(self, secret: Object) -> list[Object]:
        """List the Pods that mount a certificate Secret."""
        path = path_of("v1", "pods", self.namespace)
        pods = [pod for name in _PORTS for pod in self.api.items(path, {"labelSelector": f"{NAME_LABEL}={name}"})]
        return [pod for pod in pods if mounted_certificates(pod) == name_of(secret) and not terminating(pod)]

    def refresh(self, secret: Object) -> None:
        """Make the kubelets update the mounts of a changed Secret now. Idempotent."""
        refresh_mounts(self.api, self.mounting(secret), secret)

    def await_loaded(self, secrets: Sequence[Object]) -> None:
        """Wait until every ready Pod presents the certificate in its Secret. The others load it as they recover.

        Raises DeadlineExceededError, or ReconcileInterruptedError if the Pulumi CLI has exited.
        """
        problems: dict[str, str] = {}
        poll = Poll("the Pods to load the certificate", LOAD_TIMEOUT_S, SLOW_POLL_S, self.engine)
        for _ in poll:
            problems = {pod: problem for secret in secrets for pod, problem in self._query(secret).items() if problem}
            if not problems:
                return
            poll.description = f"{join_names(sorted(problems))} to load the certificate"
        raise DeadlineExceededError(
            f"{join_names(sorted(problems))} did not load the new certificate within {LOAD_TIMEOUT_S:.0f} s",
            where="networking.tls.certificate",
            cause="; ".join(f"{pod}: {problem}" for pod, problem in sorted(problems.items())),
            remedy="Check the logs of these Pods, or delete the Pods. Then run `pulumi up` again; it resumes.",
        )

    def _query(self, secret: Object) -> Mapping[str, str]:
        """Return why each ready Pod does not present the Secret's certificate, or "" if it does."""
        data = decode_data(secret)
        files = Certificates(*(data[name].decode() for name in (CA_FILE, CERT_FILE, KEY_FILE)))
        expected = ssl.PEM_cert_to_DER_cert(next(PEM_CERTIFICATE.finditer(files.certificate))[0])
        context = context_of(files, ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        load_pair(context, files.certificate, files.key)
        pods = {name_of(pod): pod for pod in self.mounting(secret) if is_ready(pod)}

        def problem(name: str) -> str:
            try:
                with closing(self._connect(pods[name])) as stream:
                    presented = TlsStream(stream, context).getpeercert(binary_form=True)
            except OSError as error:
                return str(error)
            return "" if presented == expected else "it presents another certificate"

        timeout_s = CONNECT_TIMEOUT_S + TIMEOUT_S
        return fan_out(pods, problem, max_parallel=MAX_PARALLEL, timeout_s=timeout_s, on_timeout=lambda _: "timed out")

    def _connect(self, pod: Object) -> socket.socket:
        port = _PORTS[pod["metadata"]["labels"][NAME_LABEL]]
        if self.transport == DIRECT:
            return open_tcp(pod["status"]["podIP"], port, CONNECT_TIMEOUT_S)
        return cast("socket.socket", open_tunnel(self.api, self.namespace, name_of(pod), port, CONNECT_TIMEOUT_S))
