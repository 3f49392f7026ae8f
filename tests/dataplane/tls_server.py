"""A server process with the settings, the ACL file and the generated certificates that the product gives a Pod."""

import socket
import subprocess
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from tests.dataplane.servers import PORT, binary, eventually, new_address
from tests.support.logins import whoami
from tests.unit.agent.fakes import make_environment
from tests.unit.components.recording import declare_once
from valkey_components.manifests.network.tls import TLS_DIR
from valkeyctl.agent.config import render
from valkeyctl.agent.env import CERTIFICATE_USER_VARIABLE, CLIENT_CAS_VARIABLE, Environment
from valkeyctl.kube.labels import client_certificate_keys
from valkeyctl.operations.steps.certificates.contents import CertificateAuthority, Record, issue
from valkeyctl.operations.steps.certificates.signing import new_authority

#: The name in the server's certificate. The certificate also has its IP address.
HOST = "sessions-rw.valkey.svc"


@dataclass(frozen=True)
class TlsServer:
    """A running server, and the data of its generated Secret."""

    environment: Environment
    data: Mapping[str, bytes]

    def files(self, connection_secret: str) -> dict[str, str]:
        """Return the TLS files of a connection Secret."""
        keys = ("ca.crt", *client_certificate_keys(connection_secret))
        return {name: self.data[key].decode() for name, key in zip(("ca.crt", "tls.crt", "tls.key"), keys, strict=True)}

    def connect(self, port: int = PORT) -> socket.socket:
        return socket.create_connection((self.environment.address, port), 10)

    def user(self, files: Mapping[str, str]) -> str:
        """Return as whom the holder of these files is logged in. It trusts the server's CA."""
        return whoami(self.connect(), {**files, "ca.crt": self.data["ca.crt"].decode()}, HOST)


@contextmanager
def tls_server(
    folder: Path,
    version: str,
    spec: Mapping[str, Any],
    *,
    client_cas: tuple[str, ...] = (),
    authority: CertificateAuthority | None = None,
) -> Generator[TlsServer]:
    """Run the first member of an instance. `client_cas` has the contents of each entry of `clientAuth.ca`."""
    spec = {"architecture": "replica", "version": version, **spec}
    program = declare_once(**spec)
    pod = program["StatefulSet sessions-s0"].inputs["spec"]["template"]["spec"]
    (agent,) = (container for container in pod["initContainers"] if container["name"] == "agent")
    variables = {entry["name"]: entry.get("value") for entry in agent["env"]}
    environment = replace(
        make_environment(folder),
        address=new_address(),
        architecture=spec["architecture"],
        tls=folder / "tls",
        client_cas=folder / "client-cas" if CLIENT_CAS_VARIABLE in variables else None,
        certificate_user=variables.get(CERTIFICATE_USER_VARIABLE, ""),
    )
    for name, text in program["ConfigMap sessions-config"].inputs["data"].items():
        (environment.config / name).write_text(text.replace(TLS_DIR, str(environment.tls)))

    generated = program["GeneratedCertificate sessions-generated-tls"].inputs["tls"]["generated"]
    record = Record(
        names=(HOST,),
        addresses=(environment.address,),
        clients=generated["clients"],
        certificate_user=generated["certificate_user"],
    )
    data = issue(authority or CertificateAuthority(new_authority("sessions")), record, {})
    mounts = {f"tls/{name}": data[name] for name in ("ca.crt", "tls.crt", "tls.key")}
    mounts |= {f"client-cas/{index}.crt": pem.encode() for index, pem in enumerate(client_cas)}
    for name, content in mounts.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_bytes(content)

    render.set_start_role(environment, None, writable=True)
    render.write(environment)
    # The last `dir` wins, but each one must exist.
    settings = environment.run / render.SERVER_FILE
    settings.write_text(settings.read_text().replace('"/data"', f'"{environment.data}"'))
    overrides = ("--bind", environment.address, "--tls-port", str(PORT), "--unixsocket", "")
    command = ["setpriv", "--pdeathsig", "KILL", binary(version), settings, *overrides]
    log = folder / "log"
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            eventually(lambda: "Ready to accept" in log.read_text() or process.poll() is not None)
            assert process.poll() is None, log.read_text()
            yield TlsServer(environment, data)
        finally:
            process.kill()
