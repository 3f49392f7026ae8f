"""Cases for the rules on resources, maxmemory, the volume size and the grace period."""

from __future__ import annotations

from base64 import b64encode

from policies.model import UNKNOWN, Resource
from tests.unit.policies.cases.case import Case, Cases, one
from tests.unit.policies.objects import (
    MEMORY,
    config_map,
    container,
    pod_spec,
    pods,
    resource,
    shard,
    sidecar,
    statefulset,
    with_server,
)


def with_volume(size: object) -> Resource:
    template = {"metadata": {"name": "data"}, "spec": {"resources": {"requests": {"storage": size}}}}
    return statefulset(volumeClaimTemplates=[template])


AOF_ONLY = config_map('maxmemory 500mb\nappendonly yes\nsave ""\n')
RDB_ONLY = config_map("maxmemory 500mb\n")

BAD: Cases = {
    "resources-declared": {
        "no requests or limits": one(
            with_server(resources={}),
            "container server does not set resources.requests.cpu, resources.requests.memory, resources.limits.memory",
        ),
        "no limit": one(
            with_server(resources={"requests": MEMORY["requests"]}), "does not set resources.limits.memory"
        ),
        "native sidecar": one(sidecar(resources={}), "container agent does not set resources.requests.cpu"),
        "zero limit": one(
            with_server(resources={"requests": MEMORY["requests"], "limits": {"memory": "0"}}),
            "does not set resources.limits.memory",
        ),
        "CPU limit required": one(statefulset(), "does not set resources.limits.cpu", required=["limits.cpu"]),
    },
    "maxmemory-below-limit": {
        "at the limit": Case([statefulset(), config_map("maxmemory 1gb\n")], ["maxmemory is 1073741824 bytes"]),
        "above maxPercent": Case([statefulset(), config_map("maxmemory 900mb\n")], ["80% of"], {"maxPercent": 80}),
        "no maxmemory": Case([statefulset(), config_map("port 6379\n")], ["memory limit but no maxmemory"]),
        "with an external ConfigMap for a sidecar": Case(
            [
                statefulset(
                    spec=pod_spec(
                        container(volumeMounts=[{"name": "config"}]),
                        volumes=[
                            {"name": "config", "configMap": {"name": "cache-config"}},
                            {"name": "code", "configMap": {"name": "cache-agent"}},
                        ],
                    )
                ),
                config_map("maxmemory 2gb\n"),
            ],
            ["maxmemory is 2147483648 bytes"],
        ),
        "zero": Case([statefulset(), config_map("maxmemory 0\n")], ["no maxmemory"]),
        "invalid size": Case(
            [statefulset(), config_map("maxmemory 90%\n")], ["maxmemory is 90%, which is not a valid"]
        ),
        "in the second shard": Case(
            [shard("0"), shard("1", args=["--maxmemory", "2gb"]), config_map()], ["maxmemory is 2147483648 bytes"]
        ),
        "in a script": Case(
            [with_server(command=["sh", "-c", "exec valkey-server /x.conf --maxmemory 2gb; true"]), config_map()],
            ["maxmemory is 2147483648 bytes"],
        ),
        "on the command line": Case(
            [statefulset(spec=pod_spec(container(command=["valkey-server", "--maxmemory", "2gb"]), volumes=[]))],
            ["maxmemory is 2147483648 bytes"],
        ),
        "in a file without the .conf suffix": Case(
            [
                with_server(command=["valkey-server", "/etc/valkey/valkey"]),
                resource("ConfigMap", "cache-config", {"data": {"valkey": "maxmemory 2gb\n"}}),
            ],
            ["maxmemory is 2147483648 bytes"],
        ),
        "with the limit on the Pod": Case(
            [pods(containers=[container(resources={})], resources=MEMORY), config_map("maxmemory 2gb\n")],
            ["maxmemory is 2147483648 bytes"],
        ),
        "on the command line with an external ConfigMap": Case(
            [with_server(args=["--maxmemory", "2gb"])], ["maxmemory is 2147483648 bytes"]
        ),
        "in the extra flags variable": Case(
            [with_server(env=[{"name": "VALKEY_EXTRA_FLAGS", "value": "--maxmemory 2gb"}]), config_map()],
            ["maxmemory is 2147483648 bytes"],
        ),
        "in the file that the server is started with": Case(
            [
                statefulset(),
                resource(
                    "ConfigMap",
                    "cache-config",
                    {"data": {"valkey.conf": "maxmemory 2gb\n", "z-small.conf": "maxmemory 1mb\n"}},
                ),
            ],
            ["maxmemory is 2147483648 bytes"],
        ),
        "in an included file": Case(
            [
                statefulset(),
                resource(
                    "ConfigMap",
                    "cache-config",
                    {"data": {"valkey.conf": "include /etc/valkey/own.conf\n", "own.conf": "maxmemory 2gb\n"}},
                ),
            ],
            ["maxmemory is 2147483648 bytes"],
        ),
        "server as a native sidecar": Case(
            [
                pods(
                    containers=[container("app", image="acme/app:1.0.0", command=["app"])],
                    initContainers=[container(restartPolicy="Always", args=["--maxmemory", "2gb"])],
                )
            ],
            ["maxmemory is 2147483648 bytes"],
        ),
        "second server container": Case(
            [pods(containers=[container(), container("other", args=["--maxmemory", "2gb"])]), config_map()],
            ["maxmemory is 2147483648 bytes"],
        ),
        "in a subPath mount": Case(
            [
                with_server(
                    command=["valkey-server", "/etc/valkey.conf"],
                    volumeMounts=[{"name": "config", "mountPath": "/etc/valkey.conf", "subPath": "primary.conf"}],
                ),
                resource(
                    "ConfigMap",
                    "cache-config",
                    {"data": {"primary.conf": "maxmemory 2gb\n", "replica.conf": "maxmemory 500mb\n"}},
                ),
            ],
            ["maxmemory is 2147483648 bytes"],
        ),
    },
    "volume-size": {
        "AOF": Case([with_volume("1499Mi"), AOF_ONLY], ["has 1499Mi, but an AOF rewrite can need 1500Mi"]),
        "default save points": Case([with_volume("999Mi"), RDB_ONLY], ["an RDB save can need 1000Mi"]),
        "AOF and RDB": Case([with_volume("1500Mi"), config_map("maxmemory 500mb\nappendonly yes\n")], ["2000Mi"]),
        "only a memory limit": Case([with_volume("1Gi"), config_map("port 6379\n")], ["2048Mi"]),
    },
    "grace-period": {
        "too short": one(pods(terminationGracePeriodSeconds=10.0), "is 10; the minimum is 60"),
        "unset with a persistent volume": one(pods(terminationGracePeriodSeconds=None), "is 30; the minimum is 60"),
        "in memory": one(
            statefulset(spec=pod_spec(terminationGracePeriodSeconds=5.0), volumeClaimTemplates=[]),
            "is 5; the minimum is 30",
        ),
        "after a failed probe": one(
            with_server(livenessProbe={"terminationGracePeriodSeconds": 5.0}),
            "livenessProbe.terminationGracePeriodSeconds is 5",
        ),
    },
}

GOOD: Cases = {
    "resources-declared": {
        "with a sidecar": one(sidecar()),
        "requests default to limits": one(with_server(resources={"limits": {"cpu": "1", "memory": "1Gi"}})),
        "Pod-level resources": one(statefulset(spec=pod_spec(container(resources={}), resources=MEMORY))),
    },
    "maxmemory-below-limit": {
        "below the limit": Case([statefulset(), config_map("maxmemory 900mb\n")]),
        "no memory limit": Case([with_server(resources={}), config_map("maxmemory 0\n")]),
        "external ConfigMap": Case([statefulset()]),
        "file that includes another": Case([statefulset(), config_map("include /etc/own.conf\n")]),
        "set from a variable": Case([with_server(args=["--maxmemory", "$(MAXMEMORY)"]), config_map()]),
        "in binary data": Case(
            [
                statefulset(),
                resource("ConfigMap", "cache-config", {"binaryData": {"a": b64encode(b"maxmemory 9mb").decode()}}),
            ]
        ),
        "config file outside the ConfigMap": Case(
            [with_server(command=["valkey-server", "/data/conf/own.conf"]), config_map("port 6379\n")]
        ),
        "started by a script file": Case(
            [with_server(command=["sh", "/etc/valkey/start.sh"]), config_map("port 6379\n")]
        ),
        "computed": Case(
            [
                with_server(command=["valkey-server", "--maxmemory", "$(MAX_MB)mb"]),
                with_server(command=["sh", "-c", 'exec valkey-server --maxmemory "$((LIMIT * 3 / 4))"']),
            ]
        ),
        "CronJob with the server image": one(
            resource("CronJob", "backup", {"spec": {"jobTemplate": {"spec": {"template": {"spec": pod_spec()}}}}})
        ),
        "Bitnami image": Case([with_server(image="bitnami/valkey:9.1.2", command=None), config_map("port 6379\n")]),
    },
    "volume-size": {
        "AOF": Case([with_volume("1500Mi"), AOF_ONLY]),
        "RDB": Case([with_volume("1000Mi"), RDB_ONLY]),
        "nothing is written": Case([with_volume("1Mi"), config_map('maxmemory 500mb\nsave ""\n')]),
        "no volume": Case([statefulset(volumeClaimTemplates=None), AOF_ONLY]),
        "unknown size": Case([with_volume(UNKNOWN), AOF_ONLY]),
        "unknown configuration": one(with_volume("1Mi")),
    },
    "grace-period": {
        "in memory": one(statefulset(spec=pod_spec(terminationGracePeriodSeconds=30.0), volumeClaimTemplates=[])),
        "emptyDir with a null PVC field": one(
            statefulset(
                volumeClaimTemplates=[],
                spec=pod_spec(
                    volumes=[{"name": "data", "emptyDir": {}, "persistentVolumeClaim": None}],
                    terminationGracePeriodSeconds=None,
                ),
            )
        ),
    },
}
