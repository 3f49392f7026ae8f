"""Actions and checks that several journeys share. They work on every topology."""

import re
import signal
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from tests.e2e.harness import direct, probe, users
from tests.e2e.harness.deployment import Deployment, Instance
from tests.e2e.harness.environment import VERSION
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.leaks import leaks, passwords, secret_of
from tests.e2e.harness.program import Result, Stack
from tests.e2e.harness.replication import ReplicationGroup
from tests.e2e.harness.scraping import AGENT_PORT, EXPORTER_PORT, Scraper
from tests.e2e.harness.stages import assert_ran_as_previewed
from valkeyctl.dataplane.auth.acl import password_hash
from valkeyctl.dataplane.model import DNS_CACHE_S

#: For anything that Kubernetes or the agents do on their own while other journeys share the CPUs.
TIMEOUT_S = 120
RETAINED_VOLUMES = {"size": "64Mi", "reclaimPolicy": "Retain"}
#: Makes every step depend on the file permissions through which the agent and the server share their volumes.
OWN_AGENT_USER = [{"name": "agent", "securityContext": {"runAsUser": 2002, "runAsGroup": 2002}}]
#: A tag of the running minor version that no registry has.
MISSING_IMAGE = "valkey/valkey:8.1.987"
#: Contains characters that break careless quoting in a shell or in valkey.conf.
NEW_PASSWORD = "another-Pässwört $(id) \\x"  # noqa: S105 - test data
#: The fields of an `ACL LOG` entry for a failed login of a replica.
REFUSED_REPLICA = re.compile(r"reason\nauth\ncontext\n.+\nobject\n.+\nusername\n_replication\n")
ADMINISTRATIVE_COMMANDS = (
    "CONFIG GET primaryauth",
    "ACL SETUSER extra on nopass ~* &* +@all",
    "REPLICAOF NO ONE",
    "SHUTDOWN ABORT",
    "PSYNC ? -1",
    "CLUSTER FORGET unknown",
    "PUBLISH __sentinel__:hello forged",
)


def on_every_server(deployment: Deployment[Any], command: str) -> dict[str, str]:
    """Send a command to every Valkey server, and return the replies by Pod name."""
    namespace = deployment.stack.namespace
    return {pod: probe.command(one.kube, namespace, pod, command) for one in deployment.instances for pod in one.pods()}


def config_values(deployment: Deployment[Any], directive: str) -> set[str]:
    """Return the distinct values that the servers report for `CONFIG GET directive`."""
    replies = on_every_server(deployment, f"CONFIG GET {directive}")
    return {reply.partition("\n")[2].strip() for reply in replies.values()}


def minor_versions(deployment: Deployment[Any]) -> set[str]:
    """Return the distinct minor versions that the servers run, such as `9.1`."""
    replies = on_every_server(deployment, "INFO server")
    return {probe.parse_info(reply)["valkey_version"].rpartition(".")[0] for reply in replies.values()}


def process_ids(deployment: Deployment[Any]) -> dict[str, str]:
    """Return the `run_id` of every server by Pod name. It changes whenever the server process restarts."""
    return {pod: probe.parse_info(reply)["run_id"] for pod, reply in on_every_server(deployment, "INFO server").items()}


def object_uids(kube: Kube, namespace: str, *kinds: str) -> dict[str, str]:
    """Return the UIDs of the managed objects of these kinds, by `kind/name`."""
    return {
        f"{kind}/{item['metadata']['name']}": item["metadata"]["uid"]
        for kind in kinds
        for item in kube.items(kind, namespace, "app.kubernetes.io/managed-by=pulumi")
    }


def scrape_metrics(deployment: Deployment[Any], *, tls: bool = False) -> None:
    """Scrape every exporter and agent from the client Pod, and compare their reports with the servers' own."""
    namespace, replication = deployment.stack.namespace, on_every_server(deployment, "INFO replication")
    for instance in deployment.instances:
        scraper = Scraper(instance.kube, namespace, instance.client.name)
        for name, pod in instance.pods().items():
            role = probe.parse_info(replication[name])["role"]
            exporter, agent = scraper.scrape(pod, EXPORTER_PORT), scraper.scrape(pod, AGENT_PORT)
            assert exporter.value("redis_up") == exporter.value("redis_instance_info", role=role) == 1, name
            assert agent.value("valkey_agent_role", role="primary" if role == "master" else "replica") == 1, name
            assert len(agent.values("valkey_agent_certificate_expiration_timestamp_seconds")) == (2 if tls else 0)
        eventually(
            "the agent reports the phase Ready",
            lambda scraper=scraper, pod=pod: (
                scraper.scrape(pod, AGENT_PORT).values("valkey_agent_instance_phase", phase="Ready") == [1]
            ),
            timeout_s=TIMEOUT_S,
        )
        sentinels = f"app.kubernetes.io/name=valkey-sentinel,app.kubernetes.io/instance={instance.name}"
        for pod in instance.kube.items("pods", namespace, sentinels):
            assert scraper.scrape(pod, EXPORTER_PORT).value("redis_sentinel_master_ckquorum_status") == 1


def accepts_password(instance: Instance, password: str) -> bool:
    """Return whether every server of the instance lets a new connection authenticate with `password`."""
    try:
        for pod in instance.pods().values():
            with direct.connect(pod, password=password) as server:
                server.execute("PING")
    except direct.UnreachableError:
        return False
    return True


def delete_pods(kube: Kube, namespace: str, names: Iterable[str]) -> None:
    """Delete the Pods at the same time, and wait until their StatefulSets have replaced all of them."""

    def uids() -> dict[str, str]:
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in kube.items("pods", namespace)}

    current = uids()
    before = {name: current[name] for name in names}
    for name in before:
        kube.delete("pods", namespace, name)

    def replaced() -> bool:
        now = uids()
        return all(now.get(name, uid) != uid for name, uid in before.items())

    eventually("every deleted Pod is replaced", replaced, timeout_s=2 * TIMEOUT_S, pause_s=1)


def kill_update(stack: Stack, when: Callable[[str], bool]) -> None:
    """Start `pulumi up`, send it SIGKILL at the first mark that `when` accepts, and release the state lock."""
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(when, timeout_s=2 * TIMEOUT_S)
    running.kill()
    assert running.process.returncode == -signal.SIGKILL, "the update ended before it could be killed"
    stack.cancel()


def assert_refused(result: Result, *facts: str) -> None:
    """Assert that a Pulumi command failed without a traceback, and that its output contains each of `facts`."""
    output = " ".join(result.output.split())
    assert result.code != 0, result.output
    result.assert_no_own_traceback()
    for fact in facts:
        assert fact in output, f"{fact!r} is missing from:\n{result.output}"


def user_of(kube: Kube, namespace: str, pod: str, container: str) -> str:
    """Return the user and group that a container runs as, in the form `UID:GID`."""
    script = 'while read -r key id _; do case $key in [UG]id:) echo "$id" ;; esac; done </proc/self/status'
    return ":".join(kube.execute_with_retry(namespace, pod, ["sh", "-c", script], container=container).out.split())


def assert_agents_have_own_user(deployment: Deployment[Any]) -> None:
    """Assert that the agents run as the user of `OWN_AGENT_USER`, and the servers as the default one."""
    for instance in deployment.instances:
        place = (instance.kube, deployment.stack.namespace, min(instance.pods()))
        assert (user_of(*place, "agent"), user_of(*place, "server")) == ("2002:2002", "999:999")


def preview_one_setting(stack: Stack, instance: str) -> None:
    """Preview a change of one directive, with and without the guide's flag. The stack config stays as it was."""
    spec = stack.spec(instance)
    stack.merge(instance, config={**spec["config"], "hz": 30})
    advised = stack.run("preview", "--diff", "--suppress-outputs").output
    plain = stack.run("preview", "--diff").output
    stack.change(instance, spec)
    for output, max_lines in ((advised, 60), (plain, 80)):
        assert "to do: apply live: hz '30'" in output, output
        assert '"20" => "30"' in output, output
        # Pulumi prints "@ previewing update" while it waits.
        lines = [line for line in output.splitlines() if not line.startswith("@")]
        assert len(lines) <= max_lines, output
    assert "metadata.managedFields (hidden)" in plain, "after a rollout, they would take hundreds of lines"


def change_settings(deployment: Deployment[Any]) -> None:
    """Change one directive, remove another, and add a user. All must be live after `up`, with no restart or error."""
    assert config_values(deployment, "hz") == {"20"}
    before = process_ids(deployment)
    users.create_secret(deployment, blue=users.PASSWORD)
    deployment.change(config={"maxmemory-policy": "volatile-ttl"}, users=[users.READER])
    preview = deployment.stack.run("preview")
    planned = preview.log.diagnostics()
    assert "volatile-ttl" in planned
    assert "add user reader" in planned
    with deployment.writing(must_recover=True) as records:
        assert_ran_as_previewed(preview, deployment.apply())
        assert config_values(deployment, "maxmemory-policy") == {"volatile-ttl"}
        assert config_values(deployment, "hz") == {"10"}, "a removed directive returns to the server's default"
        assert users.accepted(deployment, "reader", users.PASSWORD) == {True}
    assert not any(record.errors for record in records), records
    assert process_ids(deployment) == before


def reply_to_application(instance: Instance, password: str, *command: str) -> str:
    """Return the error that the first server returns to the `default` user for a command, or "" if it succeeds."""
    with direct.connect(next(iter(instance.pods().values())), password=password) as server:
        try:
            server.execute(*command)
        except direct.CommandRejectedError as error:
            return str(error)
    return ""


def assert_application_is_unprivileged(deployment: Deployment[Any]) -> None:
    """Assert that the applications' password allows ordinary commands, and no administration."""
    stack, outputs = deployment.stack, deployment.stack.outputs()
    for instance in deployment.instances:
        output = outputs[instance.name]
        password = secret_of(instance.kube, stack.namespace, output["secretName"], output["secretKey"])
        for command in ("INFO", "DBSIZE", "PUBLISH news hello", "EVAL return 0"):
            assert reply_to_application(instance, password, *command.split()) == ""
        for command in ADMINISTRATIVE_COMMANDS:
            assert "permissions" in reply_to_application(instance, password, *command.split()), command


def assert_system_users_were_never_denied(deployment: Deployment[Any], *, after_restarts: bool = False) -> None:
    """Assert that no server or Sentinel has an `ACL LOG` entry for a system user: no failed AUTH and no NOPERM.

    The log is lost with the process, so call this before each step that replaces Pods. `after_restarts` allows failed
    logins of `_replication` in a replication group, whose members disable that user until they have the data (ADR 12).
    """
    namespace, kube = deployment.stack.namespace, deployment.instances[0].kube
    logs = on_every_server(deployment, "ACL LOG 128")
    if after_restarts and isinstance(deployment.instances[0], ReplicationGroup):
        logs = {pod: REFUSED_REPLICA.sub("", log) for pod, log in logs.items()}
    for pod in kube.items("pods", namespace, "app.kubernetes.io/name=valkey-sentinel"):
        name = pod["metadata"]["name"]
        logs[name] = probe.command(kube, namespace, name, "ACL LOG 128", direct.SENTINEL)
    assert {pod: log for pod, log in logs.items() if "username\n_" in log} == {}


def exercise_users(deployment: Deployment[Any]) -> None:
    """Check the user from `change_settings`, add a password to its Secret, and create another user by hand."""
    kube, namespace = deployment.instances[0].kube, deployment.stack.namespace
    for command, allowed in (("DBSIZE", True), ("FLUSHALL", False), ("GET other", False), ("CONFIG GET hz", False)):
        assert users.permitted(deployment, "reader", users.PASSWORD, command) == {allowed}, command
    kube.patch("secrets", namespace, users.SECRET, {"stringData": {"green": users.SECOND_PASSWORD}})
    pods = set(on_every_server(deployment, "ACL SETUSER extra on nopass ~* &* +@all"))
    eventually(
        "every server accepts the added password",
        lambda: users.accepted(deployment, "reader", users.SECOND_PASSWORD) == {True},
        timeout_s=TIMEOUT_S,
    )
    # Not by polling AUTH: ACL DELUSER closes the user's connections, also one whose AUTH has not been answered yet.
    eventually(
        "the user is removed",
        lambda: not any("extra" in names.split() for names in on_every_server(deployment, "ACL USERS").values()),
        timeout_s=TIMEOUT_S,
    )
    assert users.accepted(deployment, "extra", "") == {False}
    eventually(
        "every agent has reported the drift",
        lambda: users.pods_with_warning(deployment, "DriftReverted", "removed user extra") == pods,
        timeout_s=TIMEOUT_S,
    )


def restart_clients(deployment: Deployment[Any]) -> None:
    """Replace the client Pods after a password change, because the kubelet updates a mounted Secret with a delay."""
    for instance in deployment.instances:
        instance.client.remove()
        instance.client.start()


def change_password(deployment: Deployment[Any]) -> None:
    """Rotate all passwords with `auth.rotate`, then set one by hand. No server may restart and no request may fail."""
    stack, before = deployment.stack, process_ids(deployment)
    kube, outputs = deployment.instances[0].kube, stack.outputs()
    old_passwords, old_primaryauth = passwords(kube, stack), config_values(deployment, "primaryauth")
    pods = object_uids(kube, stack.namespace, "pods")

    def password_of(instance: Instance) -> str:
        output = outputs[instance.name]
        return secret_of(kube, stack.namespace, output["secretName"], output["secretKey"])

    def published(instance: Instance) -> str:
        return secret_of(kube, stack.namespace, outputs[instance.name]["connectionSecrets"]["default"], "password")

    original = {instance.name: password_of(instance) for instance in deployment.instances}
    with deployment.writing(wait=1, must_recover=True) as records:
        assert "rotated the passwords of default, _operator" in deployment.apply(auth={"rotate": "first"}).output
        rotated = passwords(kube, stack)
        # A documented limit: Sentinel Pods have no agent that could pass a new password to their exporter.
        sentinel_sets = filter(None, (output.get("sentinelSecretName") for output in outputs.values()))
        kept = {secret_of(kube, stack.namespace, f"{name}-system", "_exporter") for name in sentinel_sets}
        assert set(rotated) & set(old_passwords) == kept
        for instance in deployment.instances:
            assert accepts_password(instance, password_of(instance)), "the new password is valid when `up` returns"
            assert published(instance) == password_of(instance)
            output = outputs[instance.name]
            kube.patch(
                "secrets", stack.namespace, output["secretName"], {"stringData": {output["secretKey"]: NEW_PASSWORD}}
            )
            eventually(
                f"{instance.name} accepts and publishes the password that was set by hand",
                lambda one=instance: published(one) == NEW_PASSWORD and accepts_password(one, NEW_PASSWORD),
                timeout_s=TIMEOUT_S,
            )
            assert accepts_password(instance, original[instance.name]), "an old password stays valid for a grace period"
            assert not accepts_password(instance, "a wrong password")
    assert not any(record.errors for record in records), records
    assert process_ids(deployment) == before
    assert object_uids(kube, stack.namespace, "pods") == pods, "no Sentinel is replaced either"
    restart_clients(deployment)
    eventually(
        "every server has a new primaryauth",
        lambda: config_values(deployment, "primaryauth").isdisjoint(old_primaryauth),
        timeout_s=TIMEOUT_S,
    )
    # Replicas have to authenticate again, with the new password. The caller checks that they do.
    on_every_server(deployment, "CLIENT KILL TYPE replica")
    of_users = [users.PASSWORD, users.SECOND_PASSWORD]
    of_users += [password_hash(password.encode()) for password in of_users]
    assert leaks(kube, stack, stack.namespace, [*old_passwords, *rotated, NEW_PASSWORD, *of_users]) == []


def deploy_missing_image(deployment: Deployment[Any], kube: Kube) -> None:
    """Roll out an image that cannot be pulled, and revert it. Only one Pod per instance may be affected."""
    namespace = deployment.stack.namespace
    before = object_uids(kube, namespace, "pods")
    with deployment.writing(must_recover=True) as records:
        deployment.change(version=None, image=MISSING_IMAGE)
        # Without the option, Pulumi would not start on an instance once another one has failed.
        assert_refused(deployment.stack.up("--continue-on-error", expect=None, timeout_s=3 * TIMEOUT_S), MISSING_IMAGE)
        after = object_uids(kube, namespace, "pods")
        for instance in deployment.instances:
            replaced = [pod for pod in before if pod.startswith(f"pods/{instance.name}-") and after[pod] != before[pod]]
            assert len(replaced) == 1, f"the rollout of {instance.name} must stop at its first Pod: {replaced}"
        deployment.apply(version="8.1", image=None)
    assert not any(record.errors for record in records), records


def upgrade(deployment: Deployment[Any], stages: tuple[str, ...] = ("replace Pods",)) -> Result:
    """Upgrade from 8.1 to `VERSION`, which replaces every Pod in the given `stages`. Return the result of `up`."""
    assert minor_versions(deployment) == {"8.1"}
    assert_system_users_were_never_denied(deployment, after_restarts=True)
    before = deployment.pod_uids()
    deployment.change(version=VERSION)
    preview = deployment.stack.run("preview")
    with deployment.writing(must_recover=True):
        result = deployment.apply()
        assert minor_versions(deployment) == {VERSION}
    assert_ran_as_previewed(preview, result, *stages)
    after = deployment.pod_uids()
    assert after.keys() == before.keys()
    assert set(after.values()).isdisjoint(before.values())
    assert users.accepted(deployment, "reader", users.PASSWORD) == {True}
    return result


def attempt_downgrade(deployment: Deployment[Any]) -> None:
    """Preview a return to 8.1, which cannot read the RDB format of 9. Each instance must fail the preview."""
    stack = deployment.stack
    for instance in deployment.instances:
        stack.merge(instance.name, version="8.1")
        assert_refused(stack.run("preview", expect=None), "8.1.13", VERSION)
        stack.merge(instance.name, version=VERSION)


def pause_and_resume(deployment: Deployment[Any], kube: Kube) -> None:
    """Pause under a writer and resume. No Pod may be left in between, and no other object may be replaced."""
    stack, kinds = deployment.stack, ("persistentvolumeclaims", "statefulsets", "services", "secrets")
    before = object_uids(kube, stack.namespace, *kinds)
    assert_system_users_were_never_denied(deployment, after_restarts=True)
    with deployment.writing(max_gap_ms=None):
        deployment.apply(paused=True)
    pods = kube.items("pods", stack.namespace, "app.kubernetes.io/managed-by=pulumi")
    assert [pod["metadata"]["name"] for pod in pods if not _is_finished_job(pod)] == []
    assert {output["phase"] for output in stack.outputs().values()} == {"Paused"}
    deployment.apply(paused=None)
    assert object_uids(kube, stack.namespace, *kinds) == before


def _is_finished_job(pod: Mapping[str, Any]) -> bool:
    return "batch.kubernetes.io/job-name" in pod["metadata"]["labels"] and pod["status"]["phase"] == "Succeeded"


def destroy_and_recreate(deployment: Deployment[Any], kube: Kube) -> None:
    """Destroy the stack and deploy it again. The PVCs must survive, and be the ones that the new Pods use."""
    stack = deployment.stack
    claims = object_uids(kube, stack.namespace, "persistentvolumeclaims")
    assert claims
    stack.destroy()
    dns_expires_at = time.monotonic() + DNS_CACHE_S
    assert stack.resources() == []
    eventually(
        "the workloads are deleted",
        lambda: not object_uids(kube, stack.namespace, "pods", "statefulsets", "services"),
        timeout_s=2 * TIMEOUT_S,
        pause_s=1,
    )
    assert object_uids(kube, stack.namespace, "persistentvolumeclaims") == claims
    deployment.apply()
    assert object_uids(kube, stack.namespace, "persistentvolumeclaims") == claims
    restart_clients(deployment)  # The new deployment has generated new passwords.
    time.sleep(max(0, dns_expires_at - time.monotonic()))  # The Services have new addresses.
