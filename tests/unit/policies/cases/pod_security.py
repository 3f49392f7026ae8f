"""Cases for the rule on the Pod Security Standard."""

from __future__ import annotations

from tests.unit.policies.cases.case import Cases, one
from tests.unit.policies.objects import container, pod_spec, pods, security, sidecar, statefulset, with_server, without

BAD: Cases = {
    "pod-security": {
        "host network": one(pods(hostNetwork=True), "host namespace (hostNetwork)"),
        "hostPath volume": one(
            pods(volumes=[{"name": "data", "hostPath": {"path": "/data"}}]),
            "volume data has the disallowed type hostPath",
        ),
        "privileged": one(with_server(securityContext={**security(), "privileged": True}), "server is privileged"),
        "escalation": one(
            with_server(securityContext=without("allowPrivilegeEscalation")), "allowPrivilegeEscalation is not false"
        ),
        "capabilities kept": one(with_server(securityContext=without("capabilities")), "capabilities.drop lacks ALL"),
        "capabilities added": one(
            with_server(securityContext={**security(), "capabilities": {"drop": ["ALL"], "add": ["SYS_ADMIN"]}}),
            "adds capabilities",
        ),
        "root": one(
            pods(
                securityContext={"runAsNonRoot": True, "runAsUser": 0.0, "seccompProfile": {"type": "RuntimeDefault"}}
            ),
            "runs as root (runAsUser is 0)",
        ),
        "runAsNonRoot missing": one(
            pods(securityContext={"seccompProfile": {"type": "RuntimeDefault"}}), "may run as root (runAsNonRoot"
        ),
        "no seccomp": one(pods(securityContext={"runAsNonRoot": True}), "no seccomp profile"),
        "writable root": one(
            with_server(securityContext=without("readOnlyRootFilesystem")), "readOnlyRootFilesystem is not true"
        ),
        "host port": one(with_server(ports=[{"containerPort": 6379.0, "hostPort": 6379.0}]), "(hostPort)"),
        "host process": one(
            with_server(securityContext={**security(), "windowsOptions": {"hostProcess": True}}),
            "(windowsOptions.hostProcess)",
        ),
        "unsafe sysctl": one(
            pods(
                securityContext={
                    **pod_spec()["securityContext"],
                    "sysctls": [{"name": "kernel.msgmax"}, {"name": "net.ipv4.tcp_syncookies"}],
                }
            ),
            "unsafe sysctl (kernel.msgmax)",
        ),
        "no AppArmor": one(
            with_server(securityContext={**security(), "appArmorProfile": {"type": "Unconfined"}}), "disables AppArmor"
        ),
        "another SELinux type": one(
            with_server(securityContext={**security(), "seLinuxOptions": {"type": "spc_t"}}), "SELinux context"
        ),
        "unmasked /proc": one(with_server(securityContext={**security(), "procMount": "Unmasked"}), "(procMount)"),
        "native sidecar": one(
            sidecar(securityContext={**security(), "privileged": True}), "container agent is privileged"
        ),
        "probe targets another host": one(
            with_server(livenessProbe={"tcpSocket": {"host": "169.254.169.254", "port": 80.0}}),
            "(livenessProbe.tcpSocket.host)",
        ),
    },
}

GOOD: Cases = {
    "pod-security": {
        "container-level securityContext": one(
            statefulset(
                spec=pod_spec(
                    container(
                        securityContext={
                            **security(),
                            "runAsNonRoot": True,
                            "seccompProfile": {"type": "Localhost"},
                            "capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]},
                        }
                    ),
                    securityContext=None,
                )
            )
        ),
        "writable root with readOnlyRoot false": one(
            with_server(securityContext=without("readOnlyRootFilesystem")), readOnlyRoot=False
        ),
    },
}
