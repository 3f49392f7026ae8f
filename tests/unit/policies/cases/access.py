"""Cases for the rules on TLS, authentication and network access."""

import json
from dataclasses import replace

from policies.model import Resource
from tests.unit.policies.cases.case import Case, Cases, one
from tests.unit.policies.objects import (
    LABELS,
    config_map,
    container,
    files,
    network_policy,
    pod_spec,
    pods,
    resource,
    sentinels,
    service,
    statefulset,
    with_server,
    with_value,
)

CLUSTER = "cluster-enabled yes\n"
NO_SECRET = [{"name": "config", "configMap": {"name": "cache-config"}}]
SECRET_VARIABLE = [{"name": "P", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}]
INTERNAL = {"networking.gke.io/load-balancer-type": "Internal"}
WITH_METRICS = with_server(ports=[{"name": "metrics", "containerPort": 9121.0}])
BOTH_PORTS, PUBLIC = "tls-port 6380\nport 6379\n", "LoadBalancer"


def with_certificate(instance: str, secret: str, shard: int = 0) -> Resource:
    """Return a StatefulSet of `instance` whose server reads its private key from `secret`."""
    server = container(
        args=["--tls-key-file", "/certs/tls.key"], volumeMounts=[{"name": "certs", "mountPath": "/certs"}]
    )
    spec = pod_spec(server, volumes=[{"name": "certs", "secret": {"secretName": secret}}])
    labels = {**LABELS, "app.kubernetes.io/instance": instance}
    server["command"] = ["valkey-server"]
    return statefulset(f"{instance}-s{shard}", template={"metadata": {"labels": labels}, "spec": spec})


def with_user(rules: str, **fields: object) -> Resource:
    """Return the ConfigMap in which a component lists the application user `app`."""
    users = [{"name": "app", "enabled": True, "nopass": False, "rules": rules, **fields}]
    return resource("ConfigMap", "cache-config", {"data": {"users.json": json.dumps(users)}})


def opening(port: float, config: str, *expected: str) -> Case:
    """Return a case with a server that has `config`, and a NetworkPolicy that opens `port` to all sources."""
    return Case([statefulset(), config_map(config), network_policy({"ports": [{"port": port}]})], expected)


def exposing(exposed: Resource, *expected: str, config: str = "port 6379\n") -> Case:
    """Return a case with a server that has `config`, and a Service."""
    return Case([statefulset(), config_map(config), exposed], expected)


def helper(name: str, **fields: object) -> dict[str, object]:
    """Return a container that is not a server, and reads a Secret."""
    return container(name, image=f"acme/{name}:1.0.0", command=[name], env=SECRET_VARIABLE, **fields)


BAD: Cases = {
    "tls": {
        "plaintext": Case([statefulset(), config_map("port 6379\n")], ["TLS is disabled"]),
        "TLS and plaintext": Case([statefulset(), config_map("tls-port 6380\n")], ["plaintext port is open"]),
    },
    "tls-secret-not-shared": {
        "two instances": Case(
            [with_certificate("cache", "tls"), with_certificate("jobs", "tls"), with_certificate("jobs", "tls", 1)],
            ["uses the TLS Secret tls, as StatefulSet data/cache-s0 does"],
        ),
    },
    "default-user-closed": {
        "nopass": one(config_map("user default on nopass ~* +@all\n"), "valkey.conf allows user default"),
        "no Secret": one(pods(volumes=NO_SECRET), "uses no Secret"),
        "nopass on the command line": one(
            with_server(command=["valkey-server", "--user", "default", "on", "nopass", "~*", "+@all"]),
            "command line allows user default to connect without a password (nopass)",
        ),
        "nopass in a single argument": one(
            with_server(command=["valkey-server", "--user", "default on nopass ~* +@all"]), "(nopass)"
        ),
        "nopass on a read-only user": one(
            config_map("user default off\nuser ro on nopass ~* +@read\n"),
            "valkey.conf allows user ro to connect without a password (nopass)",
        ),
        "uppercase rules": one(config_map("USER default ON NOPASS ~* +@ALL\n"), "(nopass)"),
        "user disabled and then enabled": one(config_map("user default off >x on nopass ~* +@all\n"), "(nopass)"),
        "empty password": one(config_map('requirepass ""\n'), "(requirepass is empty)"),
        "only a TLS Secret": one(
            pods(volumes=[{"name": "tls", "secret": {"secretName": "cache-tls"}}]), "uses no Secret"
        ),
        "password only for another user": one(
            statefulset(spec=pod_spec(container(args=["--user", "app", "on", ">$(P)"]), volumes=NO_SECRET)),
            "uses no Secret",
        ),
        "only a sidecar has a Secret": one(
            pods(containers=[container(volumeMounts=[{"name": "config"}]), helper("backup")], volumes=NO_SECRET),
            "uses no Secret",
        ),
        "ACL file": one(files({"users.acl": "user default on nopass ~* &* +@all"}), "users.acl allows user default"),
        "single-line ACL file": one(files({"users": "user default on nopass ~* +@all"}), "users allows user"),
    },
    "application-users": {
        "all commands": one(with_user("~* +@all"), "not approved for applications: acl|delrole, acl|deluser"),
        "nopass": one(with_user("~* +@read", nopass=True), "user app needs no password"),
        "allowed after the denial": one(with_user("+@all -@admin +CONFIG|set"), ": config|set"),
        "container command": one(with_user("+cluster"), "cluster|addslots"),
        "broad category": one(with_user("+@slow"), " more"),
        "selector": one(with_user("+@read (~a +replicaof) -@admin"), ": replicaof"),
        "replication": one(with_user("+info +psync +replconf"), ": psync, replconf"),
        "first argument": one(with_user("+debug|sleep"), ": debug"),
        "password hashes": one(with_user("+acl|list"), ": acl|list"),
        "connection category": one(with_user("+@connection"), ": client|kill"),
        "write category": one(with_user("+@write -@admin"), ": migrate"),
        "unknown names": one(with_user("+acl|future +@json +json.get"), ": @json, acl|future, json.get"),
        "quoted rule": one(with_user('("+@all")'), "quotes"),
        "approved for another user": one(with_user("+monitor"), ": monitor", allowed=["other:*"]),
    },
    "no-config-get": {
        "subcommand": one(with_user("+@all -@admin +config|get"), "user app may read the replication password"),
        "category": one(with_user("+@slow"), "CONFIG GET"),
    },
    "network-policy": {
        "no NetworkPolicy": Case([statefulset()], ["no ingress NetworkPolicy"]),
        "egress-only policy": Case(
            [statefulset(), network_policy(policyTypes=["Egress"])], ["no ingress NetworkPolicy"]
        ),
        "policy in another namespace": Case(
            [statefulset(), with_value(network_policy(), ("metadata", "namespace"), "other")], ["no ingress"]
        ),
        "bus open to all sources": Case(
            [statefulset(), network_policy({"ports": [{"port": 16379.0}]})], ["cluster bus (port 16379)"]
        ),
        "all ports open to all sources": Case([statefulset(), network_policy({})], ["cluster bus (port 16379)"]),
        "named bus port": Case(
            [
                with_server(ports=[{"name": "gossip", "containerPort": 16379.0}]),
                network_policy({"ports": [{"port": "gossip"}]}),
            ],
            ["the cluster bus"],
        ),
        "port range includes the bus": Case(
            [statefulset(), network_policy({"ports": [{"port": 6379.0, "endPort": 20000.0}]})], ["the cluster bus"]
        ),
        "bus port derived from a custom port": opening(17000.0, f"{CLUSTER}port 7000\n", "cluster bus (port 17000)"),
        "explicit cluster-port": opening(7001.0, f"{CLUSTER}cluster-port 7001\n", "the cluster bus (port 7001)"),
    },
    "client-port-restricted": {
        "no peers": Case([statefulset(), network_policy({"ports": [{"port": 6379.0}]})], ["client port (6379)"]),
        "all namespaces": Case(
            [statefulset(), network_policy({"from": [{"namespaceSelector": {}}]})], ["client port (6379)"]
        ),
        "TLS port": opening(6380.0, "port 0\ntls-port 6380\n", "client port (6380)"),
        "Sentinel port": Case([*sentinels(3.0), network_policy({"ports": [{"port": 26379.0}]})], ["(26379)"]),
    },
    "metrics-port-restricted": {
        "no peers": Case([WITH_METRICS, network_policy({"ports": [{"port": 9121.0}]})], ["metrics port (9121)"]),
    },
    "exposed-service": {
        "load balancer without TLS": exposing(service(PUBLIC), "LoadBalancer without TLS"),
        "NodePort without TLS or password": Case(
            [pods(volumes=NO_SECRET), config_map("port 6379\n"), service("NodePort")],
            ["NodePort without TLS and without a password"],
        ),
        "one Pod": exposing(service(PUBLIC, selector={"statefulset.kubernetes.io/pod-name": "cache-0"}), "without TLS"),
        "one ordinal": exposing(service("NodePort", selector={"apps.kubernetes.io/pod-index": "1"}), "without TLS"),
        "targets the plaintext port": exposing(
            service(PUBLIC, ports=[{"port": 1.0, "targetPort": 6379.0}]), "without TLS", config=BOTH_PORTS
        ),
        "Sentinels": Case([*sentinels(3.0), service("NodePort")], ["NodePort without TLS"]),
        "selectorless Service": exposing(service(PUBLIC, selector=None), "LoadBalancer without TLS"),
        "externalIPs": exposing(service(externalIPs=["203.0.113.7"]), "externalIPs without TLS"),
        "nopass in the config": exposing(
            service(PUBLIC), "LoadBalancer without a password", config="tls-port 6379\nport 0\nuser default on nopass\n"
        ),
    },
}

GOOD: Cases = {
    "application-users": {
        "administration denied": one(with_user("~* allcommands -@admin -migrate +role +client|list (&a +publish)")),
        "categories without their dangerous commands": one(with_user("+@write +@connection -@dangerous +info")),
        "first argument": one(with_user("+select|0")),
        "module without administration": one(with_user("+json.get -@admin")),
        "approved": one(with_user("+slowlog"), allowed=["app:slowlog|*"]),
        "standby": one(with_user("+info +psync +replconf", name="standby")),
        "disabled": one(with_user("+@all", enabled=False, nopass=True)),
    },
    "no-config-get": {"denied": one(with_user("+@all -config|get"))},
    "tls-secret-not-shared": {
        "one Secret per instance": Case([with_certificate("cache", "a"), with_certificate("jobs", "b")]),
        "shards of one instance": Case([with_certificate("cache", "a"), with_certificate("cache", "a", 1)]),
    },
    "client-port-restricted": {
        "selected Pods": Case(
            [statefulset(), network_policy({"from": [{"podSelector": {"matchLabels": {"a": "b"}}}]})]
        ),
        "only the metrics port is open": Case([statefulset(), network_policy({"ports": [{"port": 9121.0}]})]),
    },
    "metrics-port-restricted": {
        "only the client port is open": Case([WITH_METRICS, network_policy({"ports": [{"port": 6379.0}]})]),
    },
    "tls": {"TLS only": Case([statefulset(), config_map()])},
    "default-user-closed": {
        "Secret in an env variable": one(pods(containers=[container(env=SECRET_VARIABLE)], volumes=[])),
        "projected Secret": one(
            pods(volumes=[{"name": "s", "projected": {"sources": [{"secret": {"name": "cache-auth"}}]}}])
        ),
        "default user disabled": one(config_map("user default off nopass\n")),
        "probe user without key access": one(config_map("user default off\nuser probe on nopass +ping\n")),
        "plaintext password is left to no-plain-password": Case(
            [pods(volumes=NO_SECRET), config_map("requirepass hunter2\nport 6379\n")]
        ),
        "Secret name that starts with ca-": one(
            pods(volumes=[{"name": "s", "secret": {"secretName": "ca-central-auth"}}])
        ),
        "resetpass after nopass": one(config_map("user default on nopass resetpass >${PASSWORD}\n")),
        "empty requirepass with an aclfile": one(config_map('requirepass ""\naclfile /secret/users.acl\n')),
        "Vault agent injection": one(
            statefulset(
                template={
                    "metadata": {"labels": LABELS, "annotations": {"vault.hashicorp.com/agent-inject": "true"}},
                    "spec": pod_spec(volumes=NO_SECRET),
                }
            )
        ),
        "written by an init container": one(
            pods(
                containers=[container(volumeMounts=[{"name": "run"}])],
                initContainers=[helper("render", volumeMounts=[{"name": "run"}])],
                volumes=[{"name": "run", "emptyDir": {}}],
            )
        ),
        "password hash": Case([pods(volumes=NO_SECRET), config_map("user default on #0123abcd ~* +@all\nport 6379\n")]),
        "default user disabled without a Secret": Case(
            [pods(volumes=NO_SECRET), config_map("user default off\nuser app on #01 ~*\n")]
        ),
        "Vault reference resolved by a webhook": one(
            pods(
                containers=[container(env=[{"name": "VALKEY_PASSWORD", "value": "vault:secret/data/valkey#password"}])],
                volumes=NO_SECRET,
            )
        ),
    },
    "network-policy": {
        "namespace-wide policy": Case([statefulset(), network_policy(podSelector={})]),
        "deny all": Case([statefulset(), network_policy(ingress=[])]),
        "policyTypes defaults to Ingress": Case([statefulset(), network_policy(policyTypes=[])]),
        "private network": Case([statefulset(), network_policy({"from": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]})]),
        "cluster mode disabled": opening(16379.0, "appendonly yes\n"),
        "Calico NetworkPolicy is ignored": Case(
            [
                statefulset(),
                network_policy(),
                replace(
                    network_policy({"ports": [{"port": 16379.0}]}), type="kubernetes:projectcalico.org/v3:NetworkPolicy"
                ),
            ]
        ),
    },
    "exposed-service": {
        "TLS and password": Case([statefulset(), config_map(), service("LoadBalancer")]),
        "TLS port only": exposing(service(PUBLIC, ports=[{"port": 6379.0, "targetPort": 6380.0}]), config=BOTH_PORTS),
        "ClusterIP Service": exposing(service()),
        "Service selects other Pods": exposing(service("NodePort", selector={"app": "web"})),
        "targets only the exporter": Case(
            [
                pods(containers=[container(), helper("exporter", ports=[{"containerPort": 9121.0}])]),
                config_map("port 6379\n"),
                service("NodePort", ports=[{"port": 9121.0}]),
            ]
        ),
        "private source ranges": exposing(service(PUBLIC, loadBalancerSourceRanges=["10.0.0.0/8"])),
        "internal by annotation": exposing(with_value(service(PUBLIC), ("metadata", "annotations"), INTERNAL)),
    },
}
