"""An application and its Valkey in one program. See docs/how-to/use-components.md.

Outputs flow in both directions. Valkey receives a namespace, a Secret name, a StorageClass name and an image, and the
application receives Valkey's address. Pulumi derives the order of creation and deletion from them.
"""

import pulumi
import pulumi_kubernetes as kubernetes
from valkey_components import ValkeyReplica

config = pulumi.Config()

namespace = kubernetes.core.v1.Namespace(
    "shop",
    metadata={"name": config.require("namespace"), "labels": {"pod-security.kubernetes.io/enforce": "restricted"}},
)
secret = kubernetes.core.v1.Secret(
    "password",
    metadata={"name": "shop-valkey", "namespace": namespace.metadata.name},
    string_data={"password": config.require_secret("password")},
)
storage_class = kubernetes.storage.v1.StorageClass.get("storage", config.require("storageClass"))
# The registry could also be the output of a pull-through cache, or of another stack.
image = pulumi.Output.concat(config.require("registry"), "/valkey/valkey:9.1.2")

valkey = ValkeyReplica(
    "carts",
    {
        "namespace": namespace.metadata.name,
        "image": image,
        "replicas": 1,
        "auth": {"password_secret": {"name": secret.metadata.name}},
        # `pulumi destroy` deletes the namespace, and with it the volumes. To keep data, retain both.
        "persistence": {"size": "1Gi", "storage_class_name": storage_class.metadata.name, "reclaim_policy": "Delete"},
    },
)

# A stand-in for your application: a worker that increments a counter every second.
WORKER = 'trap exit TERM; while true; do valkey-cli -h "$VALKEY_HOST" INCR heartbeats; sleep 1; done'
kubernetes.apps.v1.Deployment(
    "worker",
    metadata={"namespace": valkey.namespace},
    spec={
        "selector": {"match_labels": {"app": "worker"}},
        "template": {
            "metadata": {"labels": {"app": "worker"}},
            "spec": {
                "security_context": {
                    "run_as_non_root": True,
                    "run_as_user": 999,
                    "seccomp_profile": {"type": "RuntimeDefault"},
                },
                "containers": [
                    {
                        "name": "worker",
                        "image": image,
                        "command": ["sh", "-c", WORKER],
                        "env": [
                            # `endpoints` resolves when Valkey is ready, so the worker starts after that.
                            {"name": "VALKEY_HOST", "value": valkey.endpoints["host"]},
                            {
                                "name": "REDISCLI_AUTH",
                                "value_from": {
                                    "secret_key_ref": {"name": valkey.secret_name, "key": valkey.secret_key}
                                },
                            },
                        ],
                        "security_context": {"allow_privilege_escalation": False, "capabilities": {"drop": ["ALL"]}},
                    }
                ],
            },
        },
    },
)

pulumi.export("valkey", valkey.summary)
