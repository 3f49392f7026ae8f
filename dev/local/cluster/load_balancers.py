"""A controller that assigns an address to each Service of type LoadBalancer.

It runs in the control plane as `load_balancers.py SETTINGS`, where SETTINGS is a JSON file with the fields of
`Settings`. It uses only the standard library.

It forwards no traffic. The control plane routes the address pool to a node, and kube-proxy handles the addresses in a
Service's status on every node. The address has the same offset in the pool as the Service's cluster IP has in the
Service range, so it is unique without any bookkeeping.
"""

import json
import sys
from dataclasses import dataclass
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

from dev.local.cluster.volumes import (  # Needs the sys.path entry above.
    Client,
    ConflictError,
    Credentials,
    list_and_watch,
)


@dataclass(frozen=True)
class Settings(Credentials):
    services: str
    """The range of cluster IPs."""
    pool: str
    """The range of load balancer addresses, which is at least as large."""


def desired_status(service: dict[str, Any], settings: Settings) -> dict[str, Any] | None:
    """Return the `status` to write, or None if the Service has it already or belongs to another controller."""
    spec = service["spec"]
    if spec.get("type") != "LoadBalancer" or spec.get("loadBalancerClass"):
        return None
    offset = int(ip_address(spec["clusterIP"])) - int(ip_network(settings.services).network_address)
    ingress = [{"ip": str(ip_network(settings.pool)[offset]), "ipMode": "VIP"}]
    current = service.get("status", {}).get("loadBalancer", {}).get("ingress")
    return None if current == ingress else {"loadBalancer": {"ingress": ingress}}


def assign(client: Client, service: dict[str, Any], settings: Settings) -> None:
    status = desired_status(service, settings)
    if status is None:
        return
    namespace, name = service["metadata"]["namespace"], service["metadata"]["name"]
    try:
        client.call("PUT", f"/api/v1/namespaces/{namespace}/services/{name}/status", {**service, "status": status})
    except ConflictError:
        return  # The Service has changed, and the watch delivers the new version.
    print(f"assigned {status['loadBalancer']['ingress'][0]['ip']} to {namespace}/{name}", flush=True)


def main() -> None:
    settings = Settings(**json.loads(Path(sys.argv[1]).read_text()))
    client = Client(settings)
    list_and_watch(client, "/api/v1/services", lambda service: assign(client, service, settings))


if __name__ == "__main__":
    main()
