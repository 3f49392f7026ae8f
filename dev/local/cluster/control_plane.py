"""Desired state of the control plane machine.

It runs etcd, kube-apiserver, kube-controller-manager, kube-scheduler, CoreDNS, the volume provisioner and the load
balancer controller.
"""

import json
import os
from pathlib import Path

from ..tools import Tools
from .kubeconfigs import for_component
from .layout import API_PORT, CLUSTER_DOMAIN, CONTROL_PLANE, NODE_VOLUMES, VOLUME_PROVISIONER, Layout
from .machine import Service, Spec
from .network import sysctls

_ETCD = "127.0.0.1:2379"
_DISABLE_SERVING = ("--secure-port=0", "--profiling=false")
"""Disables HTTPS on the controller manager and scheduler. It is unused, and each serving certificate takes an inotify
instance.
"""
_API_LOCAL = f"tcp:127.0.0.1:{API_PORT}"


def spec(layout: Layout, keep: tuple[str, ...]) -> Spec:
    folder = layout.machine_folder(CONTROL_PLANE)
    return Spec(
        hostname=CONTROL_PLANE,
        covers={"/var": str(folder / "var")},
        keep=keep,
        folders=("/run/tmp",),
        sysctls={
            # Traffic between nodes crosses the bridge and must bypass this machine's netfilter rules.
            "/proc/sys/net/bridge/bridge-nf-call-iptables": "0",
            "/proc/sys/net/bridge/bridge-nf-call-ip6tables": "0",
            "/proc/sys/net/bridge/bridge-nf-call-arptables": "0",
            **sysctls(layout, forwarding=False),
        },
    )


def files(layout: Layout) -> dict[Path, str]:
    """Return the contents of the configuration files, by path."""
    folder = layout.machine_folder(CONTROL_PLANE) / "etc"
    components = ("kube-controller-manager", "kube-scheduler", "coredns")
    return {
        **{folder / f"{name}.kubeconfig": for_component(layout, name) for name in components},
        folder / "Corefile": _corefile(layout, folder / "coredns.kubeconfig"),
        folder / "volumes.json": _volume_settings(layout),
        folder / "load_balancers.json": _load_balancer_settings(layout),
    }


def services(layout: Layout, tools: Tools, python: str) -> tuple[Service, ...]:
    folder = layout.machine_folder(CONTROL_PLANE)
    return (
        _etcd(tools, folder),
        _api_server(layout, tools),
        _controller_manager(layout, tools, folder),
        _scheduler(tools, folder),
        _coredns(tools, folder),
        _controller("volumes", folder, python),
        _controller("load_balancers", folder, python),
    )


def environment() -> dict[str, str]:
    """Return the environment of every service. It inherits nothing from the caller's shell."""
    return {
        "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        "HOME": "/run",
        "TMPDIR": "/run/tmp",
        "LC_ALL": "C.UTF-8",
        # Trade memory for CPU, which is scarcer on a shared host.
        "GOGC": "200",
    }


def _service(name: str, program: Path, arguments: list[str], *, needs: tuple[str, ...] = ()) -> Service:
    return Service(name, (os.fspath(program), *arguments), needs=needs, environment=environment())


def _etcd(tools: Tools, folder: Path) -> Service:
    arguments = [
        f"--data-dir={folder / 'var/lib/etcd'}",
        f"--listen-client-urls=http://{_ETCD}",
        f"--advertise-client-urls=http://{_ETCD}",
        "--listen-peer-urls=http://127.0.0.1:2380",
        "--auto-compaction-retention=10m",
        # Only a host crash can lose unsynced writes, and the cluster can be recreated after one.
        "--unsafe-no-fsync",
        "--log-level=warn",
    ]
    return _service("etcd", tools.etcd, arguments)


def _api_server(layout: Layout, tools: Tools) -> Service:
    pki = layout.pki
    arguments = [
        f"--etcd-servers=http://{_ETCD}",
        "--bind-address=0.0.0.0",
        f"--secure-port={API_PORT}",
        f"--advertise-address={layout.control_plane_address}",
        f"--service-cluster-ip-range={layout.subnets.services}",
        f"--client-ca-file={pki / 'ca.crt'}",
        f"--tls-cert-file={pki / 'apiserver.crt'}",
        f"--tls-private-key-file={pki / 'apiserver.key'}",
        f"--kubelet-certificate-authority={pki / 'ca.crt'}",
        f"--kubelet-client-certificate={pki / 'apiserver-kubelet-client.crt'}",
        f"--kubelet-client-key={pki / 'apiserver-kubelet-client.key'}",
        "--kubelet-preferred-address-types=InternalIP",
        f"--service-account-key-file={pki / 'sa.pub'}",
        f"--service-account-signing-key-file={pki / 'sa.key'}",
        f"--service-account-issuer=https://kubernetes.default.svc.{CLUSTER_DOMAIN}",
        "--authorization-mode=Node,RBAC",
        "--enable-admission-plugins=NodeRestriction",
        "--allow-privileged=true",
        "--profiling=false",
    ]
    return _service("kube-apiserver", tools.kube_apiserver, arguments, needs=(f"tcp:{_ETCD}",))


def _controller_manager(layout: Layout, tools: Tools, folder: Path) -> Service:
    pki = layout.pki
    arguments = [
        f"--kubeconfig={folder / 'etc/kube-controller-manager.kubeconfig'}",
        "--use-service-account-credentials",
        f"--service-account-private-key-file={pki / 'sa.key'}",
        f"--root-ca-file={pki / 'ca.crt'}",
        "--allocate-node-cidrs=false",
        "--node-monitor-period=2s",
        "--node-monitor-grace-period=30s",
        "--leader-elect=false",
        "--kube-api-qps=300",
        "--kube-api-burst=600",
        *_DISABLE_SERVING,
    ]
    return _service("kube-controller-manager", tools.kube_controller_manager, arguments, needs=(_API_LOCAL,))


def _scheduler(tools: Tools, folder: Path) -> Service:
    arguments = [
        f"--kubeconfig={folder / 'etc/kube-scheduler.kubeconfig'}",
        "--leader-elect=false",
        "--kube-api-qps=300",
        "--kube-api-burst=600",
        *_DISABLE_SERVING,
    ]
    return _service("kube-scheduler", tools.kube_scheduler, arguments, needs=(_API_LOCAL,))


def _coredns(tools: Tools, folder: Path) -> Service:
    return _service("coredns", tools.coredns, ["-conf", str(folder / "etc/Corefile")], needs=(_API_LOCAL,))


def _corefile(layout: Layout, kubeconfig: Path) -> str:
    """Return a Corefile that caches the cluster's names, as many do. External names return NXDOMAIN."""
    return f"""\
{CLUSTER_DOMAIN}:53 in-addr.arpa:53 ip6.arpa:53 {{
    bind {layout.control_plane_address}
    errors
    health 127.0.0.1:8080 {{
       lameduck 5s
    }}
    ready 127.0.0.1:8181
    kubernetes {CLUSTER_DOMAIN} in-addr.arpa ip6.arpa {{
       kubeconfig {kubeconfig}
       pods insecure
       fallthrough in-addr.arpa ip6.arpa
       ttl 30
    }}
    cache 30
    loadbalance
}}
.:53 {{
    bind {layout.control_plane_address}
    errors
    template ANY ANY . {{
       rcode NXDOMAIN
    }}
}}
"""


def _controller(name: str, folder: Path, python: str) -> Service:
    """Return the service that runs the script `<name>.py` of this package with the settings in `<name>.json`."""
    arguments = ["-I", "-S", str(Path(__file__).with_name(f"{name}.py")), str(folder / f"etc/{name}.json")]
    return _service(name, Path(python), arguments, needs=(_API_LOCAL,))


def _credentials(layout: Layout, name: str) -> dict[str, str]:
    return {
        "server": f"https://127.0.0.1:{API_PORT}",
        "ca": str(layout.pki / "ca.crt"),
        "cert": str(layout.pki / f"{name}.crt"),
        "key": str(layout.pki / f"{name}.key"),
    }


def _load_balancer_settings(layout: Layout) -> str:
    ranges = {"services": str(layout.subnets.services), "pool": str(layout.subnets.load_balancers)}
    return json.dumps({**_credentials(layout, "load_balancers"), **ranges}, indent=1)


def _volume_settings(layout: Layout) -> str:
    settings = {
        **_credentials(layout, "volumes"),
        "provisioner": VOLUME_PROVISIONER,
        "node_folder": NODE_VOLUMES,
        # A node's /var is the `var` subdirectory of its machine directory.
        "host_folders": {node.name: f"{layout.machine_folder(node.name)}{NODE_VOLUMES}" for node in layout.nodes},
    }
    return json.dumps(settings, indent=1)
