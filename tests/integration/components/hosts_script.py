"""A runner for the script that maintains the hosts file of a Sentinel Pod."""

import os
import subprocess
from pathlib import Path

from tests.integration.components.sentinel_pod import NAME, wait_until

SCRIPT = Path("components/valkey_components/scripts/sentinel_names.sh").resolve()
OWN, OTHER = "sessions-sentinel-0.sessions-sentinel.data.svc", "sessions-sentinel-1.sessions-sentinel.data.svc"
#: A fake getent that resolves names from a file and records each query.
GETENT = """#!/bin/sh
echo "$2" >>"$DNS/asked"
grep "^[^ ]* *$2" "$DNS/hosts"
"""


class HostsScript:
    """A runner for the script, with a directory as the Pod file system and a fake DNS."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        for name in ("bin", "data", "names"):
            (folder / name).mkdir()
        (folder / "bin" / "getent").write_text(GETENT)
        (folder / "bin" / "getent").chmod(0o755)
        (folder / "resolv.conf").write_text(
            "nameserver 10.0.0.1\nsearch data.svc.here svc.here here\noptions ndots:5\n"
        )
        self.set_dns_records({})
        self.process: subprocess.Popen[bytes] | None = None

    def set_dns_records(self, known: dict[str, str]) -> None:
        """Replace the DNS records with this map from name to address."""
        new = self.folder / "new"
        new.write_text("".join(f"{address}   {name}.here. {name}\n" for name, address in known.items()))
        new.replace(self.folder / "hosts")

    def write_sentinel_conf(self, *hosts: str) -> None:
        """Write a sentinel.conf with the first host as the primary and the others as known replicas."""
        first, *others = hosts
        lines = [
            f"sentinel monitor {NAME} {first} 6379 2",
            *(f"sentinel known-replica {NAME} {o} 6379" for o in others),
        ]
        (self.folder / "data" / "sentinel.conf").write_text("\n".join(lines) + "\n")

    def start(self, *arguments: str) -> subprocess.Popen[bytes]:
        environment = {
            "PATH": f"{self.folder / 'bin'}:{os.environ['PATH']}",
            "DNS": str(self.folder),
            "POD_HOST": OWN,
            "VALKEY_DATA": str(self.folder / "data"),
            "VALKEY_NAMES": str(self.folder / "names"),
            "VALKEY_NAMES_EVERY_S": "0.05",
            "VALKEY_RESOLV_CONF": str(self.folder / "resolv.conf"),
        }
        self.process = subprocess.Popen(["sh", str(SCRIPT), *arguments], env=environment)
        return self.process

    def entries(self) -> dict[str, str]:
        """Return the entries that the script added to the hosts file, as a map from name to address."""
        lines = (self.folder / "names" / "hosts").read_text().removeprefix(Path("/etc/hosts").read_text()).splitlines()
        return {name: address for address, name in (line.split() for line in lines if line.strip())}

    def await_entries(self, known: dict[str, str]) -> None:
        wait_until(lambda: self.entries() == known, self.entries)
