"""Login by certificate with real client libraries, from the files of a connection Secret."""

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.clients.libraries import CHECK_TIMEOUT_S, Command, go, java, python
from tests.dataplane.servers import NEWEST, PORT
from tests.dataplane.tls_server import tls_server
from valkeyctl.operations.steps.certificates.contents import CertificateAuthority
from valkeyctl.operations.steps.certificates.signing import new_authority

PROGRAMS = ((python, "certificate.py"), (go, "certificate/main.go"), (java, "CertificateLogin.java"))


@pytest.mark.parametrize(("install", "program"), PROGRAMS)
@pytest.mark.parametrize(("field", "user"), [("CN", "app"), ("URI", "spiffe://example.org/app")])
def test_client_logs_in_with_either_ca_of_a_rotation(
    install: Callable[[str], Command], program: str, field: str, user: str, tmp_path: Path
) -> None:
    old = CertificateAuthority(new_authority("sessions"))
    new = old.successor("sessions", "")
    tls = {"certificate": {"generate": True}, "clientAuth": {"mode": "required", "certificateUser": field}}
    allowed = {"commands": {"allow": ["@all"], "deny": ["@admin"]}, "keys": {"readWrite": ["*"]}}
    users = [{"name": user, "certificate": True, "connectionSecret": {}, **allowed}]
    rotated = CertificateAuthority(new.pair, cross=new.cross)
    with tls_server(tmp_path, NEWEST, {"networking": {"tls": tls}, "users": users}, authority=rotated) as server:
        secret = tmp_path / "secret"
        secret.mkdir()
        name = "sessions-connection-app" if field == "CN" else "sessions-connection-spiffe-example-org-app"
        for trusted in (old, rotated):
            address = {"host": server.environment.address, "port": str(PORT)}
            for key, value in {**server.files(name), **address, "ca.crt": trusted.bundle.decode()}.items():
                (secret / key).write_text(value)
            command = [*install(program), secret]
            result = subprocess.run(command, capture_output=True, text=True, timeout=CHECK_TIMEOUT_S, check=False)
            assert result.stdout.split() == ["OK", user], result.stderr
