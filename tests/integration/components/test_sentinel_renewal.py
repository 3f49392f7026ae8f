"""`sentinel_tls.sh` with real certificates, which it tests with Valkey's own server and client."""

import os
import subprocess
from pathlib import Path

from dev.local.toolchain.servers import cli
from tests.dataplane.servers import NEWEST, binary
from tests.integration.components.sentinel_pod import wait_until
from tests.support.certificates import Authority
from tests.support.core import each_version
from valkeyctl.dataplane.auth.client_cas import restricted_bundle

SCRIPT = Path(__file__).parents[3] / "components" / "valkey_components" / "scripts" / "sentinel_tls.sh"


@each_version
def test_sentinel_restarts_only_for_a_certificate_with_client_authentication(version: str, tmp_path: Path) -> None:
    authority, log = Authority(tmp_path / "authority"), tmp_path / "log"

    def mount(name: str, *, server_only: bool = False) -> None:
        """Replace all files at once, as the kubelet does."""
        (tmp_path / name).mkdir()
        for file, text in authority.secret("sentinel", server_only=server_only).items():
            (tmp_path / name / file).write_text(text)
        (tmp_path / "next").symlink_to(name)
        (tmp_path / "next").replace(tmp_path / "tls")

    mount("first")
    (tmp_path / "sentinel.conf").touch()
    (tmp_path / "start").write_text("echo started; exec sleep 300")
    environment = {
        "PATH": os.environ["PATH"],
        "POD_NAME": "a-sentinel-0",
        "VALKEY_TLS": str(tmp_path / "tls"),
        "VALKEY_DATA": str(tmp_path),
        "VALKEY_START": str(tmp_path / "start"),
        "VALKEY_SERVER": str(binary(version)),
        "VALKEY_CLI": str(cli(version)),
        "VALKEY_POLL_S": "0.1",
        "VALKEY_RESTART_SLOT_S": str(10**12),  # The first slot never ends.
    }
    with log.open("w") as output, subprocess.Popen(["sh", str(SCRIPT)], env=environment, stdout=output) as script:
        try:
            wait_until(lambda: "started" in log.read_text())
            mount("second", server_only=True)
            wait_until(lambda: "keeping the previous certificate" in log.read_text(), log.read_text)
            assert log.read_text().count("started") == 1
            mount("third")
            wait_until(lambda: log.read_text().count("started") == 2, log.read_text)
        finally:
            script.terminate()


def test_sentinel_trusts_the_clients_cas_as_the_servers_do(tmp_path: Path) -> None:
    own, clients, log = Authority(tmp_path / "own"), Authority(tmp_path / "clients"), tmp_path / "log"
    issuing = Authority(tmp_path / "issuing", parent=own)
    secret = {**issuing.secret("sentinel"), "ca.crt": own.pem}
    secret["tls.crt"] += issuing.pem
    # A byte order mark, a comment, Windows line ends, and two files that were joined without a line end.
    bundle = f"\ufeff{clients.pem}# Ours - do not edit\n{issuing.pem.rstrip()}{own.pem}".replace("\n", "\r\n")
    truncated = "\n".join(line for number, line in enumerate(clients.pem.splitlines()) if number != 3)
    files = {f"tls/{name}": text for name, text in secret.items()}
    files |= {"cas/0.crt": truncated, "cas/1.crt": bundle, "start": "exit 0"}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    environment = {
        "PATH": os.environ["PATH"],
        "VALKEY_TLS": str(tmp_path / "tls"),
        "VALKEY_CLIENT_CAS": str(tmp_path / "cas"),
        "VALKEY_DATA": str(tmp_path),
        "VALKEY_START": str(tmp_path / "start"),
        "VALKEY_SERVER": str(binary(NEWEST)),
        "VALKEY_CLI": str(cli(NEWEST)),
        "VALKEY_POLL_S": "0.1",
    }
    with log.open("w") as output:
        subprocess.run(["sh", str(SCRIPT)], env=environment, stdout=output, check=True, timeout=60)
    assert "cas/0.crt" in log.read_text()
    expected = own.pem + restricted_bundle(bundle, require_uri_host=False, own_chain=secret["tls.crt"])
    assert (tmp_path / "trusted.crt").read_text().split() == expected.split()
