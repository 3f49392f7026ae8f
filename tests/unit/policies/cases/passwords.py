"""Cases for the rule on plaintext passwords."""

from __future__ import annotations

import json
from base64 import b64encode

from policies.model import UNKNOWN, Resource
from tests.unit.policies.cases.case import Case, Cases, one
from tests.unit.policies.objects import STACK, config_map, resource, with_server


def with_probe(*command: str) -> Resource:
    return with_server(livenessProbe={"exec": {"command": list(command)}})


def file(name: str, content: str) -> Resource:
    """Return a ConfigMap with one file."""
    return resource("ConfigMap", "files", {"data": {name: content}})


BAD: Cases = {
    "no-plain-password": {
        "requirepass": one(
            config_map("requirepass hunter2\n"), "valkey.conf contains a password in plain text (requirepass)"
        ),
        "legacy masterauth": one(config_map('masterauth "hunter2"\n'), "(masterauth)"),
        "ACL user": one(config_map("user app on >hunter2 ~* +@all\n"), "(user)"),
        "sentinel auth-pass": one(config_map("sentinel auth-pass cache hunter2\n"), "(sentinel)"),
        "on the command line": one(
            with_server(command=["valkey-server", "--requirepass", "hunter2"]), "on its command line (--requirepass)"
        ),
        "in the environment": one(
            with_server(env=[{"name": "VALKEY_PASSWORD", "value": "hunter2"}]), "in its environment (VALKEY_PASSWORD)"
        ),
        "key of a storage account": one(
            with_server(env=[{"name": "RCLONE_AZUREBLOB_KEY", "value": "hunter2"}]), "(RCLONE_AZUREBLOB_KEY)"
        ),
        "in a script": one(
            with_server(command=["sh", "-c", "exec valkey-server --requirepass hunter2"]), "line (--requirepass)"
        ),
        "probe command": one(with_probe("valkey-cli", "-a", "hunter2", "ping"), "on its command line (-a)"),
        "probe script": one(with_probe("sh", "-c", "valkey-cli --pass hunter2 ping"), "command line (--pass)"),
        "client auth variable": one(
            with_server(env=[{"name": "REDISCLI_AUTH", "value": "hunter2"}]), "in its environment (REDISCLI_AUTH)"
        ),
        "in a URL": one(
            with_server(env=[{"name": "VALKEY_URL", "value": "redis://:hunter2@cache:6379"}]), "(VALKEY_URL)"
        ),
        "extra flags variable": one(
            with_server(env=[{"name": "VALKEY_EXTRA_FLAGS", "value": "--requirepass hunter2"}]), "(VALKEY_EXTRA_FLAGS)"
        ),
        "kubeconfig": Case(
            [STACK],
            ["has valkey:kubernetes.kubeconfig in plain text"],
            config={"valkey:kubernetes": json.dumps({"kubeconfig": "users:\n- user:\n    token: hunter2\n"})},
        ),
        "numeric password": Case([STACK], ["has app:db.password"], config={"app:db": json.dumps({"password": 123456})}),
        "in the stack config": Case(
            [STACK],
            ["the stack config has app:adminPassword in plain text", "has app:db.users.0.password in plain text"],
            config={
                "app:adminPassword": "hunter2",
                "app:db": json.dumps({"users": [{"password": "hunter2", "passwordFile": "/x"}]}),
            },
        ),
        "URL on the command line": one(with_probe("valkey-cli", "-u", "valkey://u:hunter2@h", "ping"), "line (a URL)"),
        "variable in a script": one(with_probe("sh", "-c", "REDISCLI_AUTH=hunter2 valkey-cli ping"), "(REDISCLI_AUTH)"),
        "-a without a space": one(with_probe("valkey-cli", "-ahunter2", "ping"), "on its command line (-a)"),
        "AUTH command": one(with_probe("valkey-cli", "AUTH", "default", "hunter2"), "line (AUTH)"),
        "CONFIG SET": one(with_probe("valkey-cli", "config", "set", "requirepass", "hunter2"), "line (config)"),
        "in binary data": one(
            resource(
                "ConfigMap",
                "cache-config",
                {
                    "binaryData": {
                        "valkey.conf": b64encode(b"requirepass hunter2\n").decode(),
                        "code": "H4sIAAAAAAAA/w==",
                    }
                },
            ),
            "valkey.conf contains a password in plain text (requirepass)",
        ),
        "abbreviated variable names": one(
            with_server(env=[{"name": f"VALKEY_{name}", "value": "hunter2"} for name in ("AUTH", "PW", "PASSWORD_1")]),
            "(VALKEY_AUTH)",
            "(VALKEY_PW)",
            "(VALKEY_PASSWORD_1)",
        ),
        "instance config": Case(
            [STACK],
            ["has valkey:instances.a.config.primaryauth"],
            config={"valkey:instances": json.dumps({"a": {"config": {"primaryauth": "hunter2"}}})},
        ),
        "exporter option": one(with_server(args=["--redis.password=hunter2"]), "command line (--redis.password)"),
        "option with one dash": one(with_server(args=["-redis.password", "hunter2"]), "line (-redis.password)"),
        "client in a script": one(
            resource(
                "ConfigMap", "cache-scripts", {"data": {"backup.sh": "#!/bin/sh\nvalkey-cli -a hunter2 --rdb /x\n"}}
            ),
            "backup.sh contains a password in plain text (-a)",
        ),
        "server in a script": one(
            file("start.sh", "set -e\nexec valkey-server --requirepass hunter2\n"),
            "(--requirepass)",
        ),
        "env file": one(
            file("valkey.env", "# mine\nVALKEY_PASSWORD=hunter2\nVALKEY_PORT=6379\n"),
            "valkey.env contains a password in plain text (VALKEY_PASSWORD)",
        ),
        "single-line env file": one(file("valkey.env", "VALKEY_PASSWORD=hunter2"), "(VALKEY_PASSWORD)"),
        "key with a dot": one(file("valkey.password", "hunter2"), "valkey.password contains a password"),
        "URL in a file": one(file("url.txt", "redis://:hunter2@cache:6379"), "url.txt contains a password"),
        "YAML": one(
            file("app.yaml", "valkey:\n  host: cache\n  password: hunter2 # ours\n"),
            "app.yaml contains a password in plain text (valkey.password)",
        ),
        "JSON": one(
            resource(
                "ConfigMap", "s", {"data": {"app.json": '{\n "host": "cache",\n "password": "hunter2",\n "a": 1\n}'}}
            ),
            "(password)",
        ),
        "ACL SETUSER": one(
            with_probe("valkey-cli", "ACL", "SETUSER", "app", "on", ">hunter2", "~*"), "command line (ACL SETUSER)"
        ),
        "CONFIG SET with several settings": one(
            with_probe("valkey-cli", "CONFIG", "SET", "maxmemory", "1", "requirepass", "hunter2"), "line (CONFIG)"
        ),
        "other secret variable names": one(
            with_server(
                env=[
                    {"name": name, "value": "hunter2"}
                    for name in ("VALKEY_PWD", "VALKEY_PASSWORD_PRIMARY", "AWS_SECRET_ACCESS_KEY", "CLIENT_SECRET")
                ]
            ),
            "(VALKEY_PWD)",
            "(VALKEY_PASSWORD_PRIMARY)",
            "(AWS_SECRET_ACCESS_KEY)",
            "(CLIENT_SECRET)",
        ),
        "literal that starts with a dollar sign": one(
            with_server(
                command=["valkey-server", "--requirepass", "$hunter2"], env=[{"name": "P_PW", "value": "$hunter2"}]
            ),
            "(--requirepass)",
            "(P_PW)",
        ),
        "shell script variants": one(
            resource(
                "ConfigMap",
                "files",
                {
                    "data": {
                        f"{number}.sh": f"{line}\n"
                        for number, line in enumerate(
                            (
                                "valkey-cli \\\n -h localhost \\\n -a hunter2 \\\n ping",
                                'echo "requirepass hunter2" >> /etc/valkey.conf',
                                'ARGS+=("--requirepass" "hunter2")',
                                'export VALKEY_PASSWORD="${VALKEY_PASSWORD:-hunter2}"',
                            )
                        )
                    }
                },
            ),
            "0.sh contains a password in plain text (-a)",
            "1.sh contains a password in plain text (requirepass)",
            "2.sh contains a password in plain text (requirepass)",
            "3.sh contains a password in plain text (VALKEY_PASSWORD)",
        ),
        "single-line JSON": one(file("app.json", '{"host": "x", "password": "hunter2"}'), "(password)"),
        "env variable in a YAML file": one(
            file("pod.yaml", "env:\n- name: VALKEY_PASSWORD\n  value: hunter2\n"), "(env.0.VALKEY_PASSWORD)"
        ),
        "passwords that resemble identifiers": Case(
            [
                STACK,
                with_server(
                    env=[
                        {"name": "VALKEY_PASSWORD", "value": "admin-password"},
                        {"name": "REDISCLI_AUTH", "value": "super-secret"},
                    ]
                ),
            ],
            ["has app:dbPassword", "(VALKEY_PASSWORD)", "(REDISCLI_AUTH)"],
            config={"app:dbPassword": "admin-password"},
        ),
        "password lists": one(
            resource(
                "ConfigMap",
                "files",
                {"data": {"a.yaml": "passwords: [hunter2]\n", "b.json": '{"password": ["hunter2"]}'}},
            ),
            "a.yaml contains a password in plain text (passwords.0)",
            "b.json contains a password in plain text (password.0)",
        ),
        "recursive YAML alias": one(file("a.yaml", "root: &a\n  self: *a\n  password: hunter2\n"), "(root.password)"),
        "Helm values": one(
            Resource(
                "urn:pulumi:prod::team::kubernetes:helm.sh/v3:Release::cache",
                "kubernetes:helm.sh/v3:Release",
                "cache",
                {"chart": "valkey", "namespace": "data", "values": {"auth": {"password": "hunter2"}}},
            ),
            "Helm values have auth.password in plain text",
        ),
    },
}

GOOD: Cases = {
    "no-plain-password": {
        "empty requirepass and a password hash": one(config_map('requirepass ""\nuser app on #0123 ~* +@all\n')),
        "secretKeyRef": one(with_server(env=[{"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": "s"}}}])),
        "variable reference": one(
            with_server(
                command=["valkey-server", "--requirepass", "$(P)"],
                env=[{"name": "PASSWORD", "value": "$(P)"}, {"name": "URL", "value": "redis://:$(P)@cache"}],
                livenessProbe={"exec": {"command": ["sh", "-c", 'valkey-cli -a "$P" ping; ls -a x']}},
            )
        ),
        "template variable": one(config_map("requirepass ${PASSWORD}\nuser app on >${PASSWORD}\n")),
        "unrelated words that end in pass": Case([STACK], config={"app:bypass": "x", "app:compass": "north"}),
        "kubeconfig path": Case([STACK], config={"valkey:kubernetes": json.dumps({"kubeconfig": "~/.kube/x"})}),
        "name of a Secret": Case(
            [STACK], config={"app:x": json.dumps({"passwordSecret": {"name": "s"}, "secretName": "s"})}
        ),
        "variable that names a Secret": one(with_server(env=[{"name": "PASSWORD_SECRET", "value": "cache-auth"}])),
        "empty config value": Case([STACK], config={"app:password": ""}),
        "script reads a file": one(
            with_probe(
                "sh", "-c", 'PASSWORD=$(cat /x) valkey-cli auth "$P" 2>/dev/null; valkey-cli -u "redis://:$P@h" ping'
            )
        ),
        "command substitution": one(
            with_probe("sh", "-c", 'valkey-cli -a "$(cat /x)" ping; TOKEN=/x/$Y valkey-cli ping')
        ),
        "boolean value": one(with_server(env=[{"name": "VALKEY_AUTH", "value": "true"}])),
        "names of Secrets": Case(
            [
                STACK,
                with_server(env=[{"name": "TLS_SECRET", "value": "cache-tls"}], args=["--tls-secret", "cache-tls"]),
                file("values.yaml", "auth:\n  existingSecret: cache\n  x: 1\n"),
            ],
            config={
                "app:x": json.dumps(
                    {
                        "existingSecret": "cache",
                        "imagePullSecret": "registry",
                        "dbSecret": "postgres",
                        "tls": {"secret": "valkey-tls"},
                    }
                )
            },
        ),
        "PWD and OLDPWD": one(with_server(env=[{"name": name, "value": "/data"} for name in ("PWD", "OLDPWD")])),
        "comments, programs and templates": one(
            resource(
                "ConfigMap",
                "s",
                {
                    "data": {
                        "valkey.conf": "# requirepass foobared\n# valkey-cli -a foobared\nport 6379\n",
                        "start.sh": 'password=$(cat /secret)\nexec valkey-server --requirepass "$password"\n',
                        "agent.py": "password = read()\nconnect(password=password)\n",
                        "app.yaml": "password: ${PASSWORD}\ntoken: null\nsecret:\n  name: x\npasswords: |\n  none\n",
                    }
                },
            )
        ),
        "template placeholders": one(
            resource(
                "ConfigMap",
                "files",
                {
                    "data": {
                        "a.conf": "requirepass {{ .Password }}\nuser default on >{{ .Password }}\n",
                        "b.conf": "port 1\nrequirepass __VALKEY_PASSWORD__\n",
                    }
                },
            )
        ),
        "file and Vault references": one(
            with_server(
                env=[
                    {"name": "GOOGLE_APPLICATION_CREDENTIALS", "value": "/etc/gcp/key.json"},
                    {"name": "VALKEY_PASSWORD", "value": "vault:secret/data/valkey#password"},
                ]
            )
        ),
        "switchover token": Case(
            [STACK],
            config={"valkey:instances": json.dumps({"a": {"switchover": {"to": "any", "token": "2026-12-20"}}})},
        ),
        "key of a Secret": Case(
            [STACK], config={"app:x": json.dumps({"auth": {"existingSecret": "x", "secretKey": "valkey-password"}})}
        ),
        "shell syntax after a variable": one(
            with_probe("sh", "-c", 'r=$(valkey-cli ping -a "$P"); valkey-cli ACL SETUSER a on "#$HASH" >/dev/null')
        ),
        "non-secret values under secret-like keys": Case(
            [STACK],
            config={
                "shop:csrfToken": "X-CSRF-Token",
                "shop:forgotPassword": "https://x.example/reset",
                "shop:maxToken": "4096",
                "shop:keys": json.dumps({"existingSecretKeys": {"password": "password"}}),
            },
        ),
        "script that only mentions passwords": one(
            file(
                "start.sh",
                'log "requirepass missing"\nvalkey-cli -a "${P:?not set}" ping\nvalkey-cli --askpass ping\n'
                "openssl enc -pass file:/k\nwait_for_secret=60\n",
            )
        ),
        "paths, switches and names of files": one(
            with_server(
                env=[
                    {"name": "SERVICE_ACCOUNT_TOKEN", "value": "/var/run/secrets/kubernetes.io/serviceaccount/token"},
                    {"name": "VAULT_SECRET", "value": "kv/data/valkey"},
                    {"name": "TLS_SECRET_KEY", "value": "tls.key"},
                    {"name": "VALKEY_AUTH", "value": "enabled"},
                ]
            )
        ),
        "unknown Helm value": one(
            Resource(
                "urn:pulumi:prod::team::kubernetes:helm.sh/v3:Release::cache",
                "kubernetes:helm.sh/v3:Release",
                "cache",
                {"chart": "valkey", "namespace": "data", "values": {"auth": {"password": UNKNOWN}}},
            )
        ),
        "substitution placeholders": one(config_map("requirepass %PASSWORD%\nmasterauth replace-default-auth\n")),
    },
}
