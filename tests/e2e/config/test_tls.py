"""TLS for clients, replication and slot migration, including certificate renewal."""

from pathlib import Path
from typing import Any

from tests.e2e.harness import probe
from tests.e2e.harness.certificates import SECRET, TlsSecret, await_renewed, served_certificates
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small


def test_tls_cluster_reloads_renewed_certificate(sandbox: Sandbox, kube: Kube, tmp_path: Path) -> None:
    tls_secret = TlsSecret(sandbox, kube, tmp_path)
    tls: dict[str, Any] = {"networking": {"tls": {"certificate": {"secretName": SECRET}}}}
    stack = sandbox.stack(config=small(**tls))
    stack.up()
    namespace, pods = sandbox.namespace, {pod["metadata"]["uid"] for pod in kube.items("pods", sandbox.namespace)}
    probe.assert_ready(kube, namespace, INSTANCE)
    client = sandbox.client(stack, tls=SECRET)
    written = client.write(INSTANCE, 1000)
    before = served_certificates(kube, namespace)
    assert len(before) == 6
    with client.writing(INSTANCE) as record:
        tls_secret.renew()
        stack.configure({INSTANCE: small(shards=4, **tls)})
        stack.up()
        probe.assert_ready(kube, namespace, INSTANCE, shards=4)
        await_renewed(kube, namespace, before)
    assert record.errors == {}
    assert client.lost(INSTANCE, [*written, *record.acknowledged]) == []
    assert pods < {pod["metadata"]["uid"] for pod in kube.items("pods", namespace)}, "no Pod was replaced"
    stack.run("preview", "--expect-no-changes")

    # After a broken renewal, the servers keep their current certificate and `status` reports the problem.
    tls_secret.corrupt()
    status = " ".join(stack.valkeyctl("status", "-n", namespace).split())
    assert "the private key does not match the certificate" in status
    assert "unreachable" not in status.lower()

    stack.configure({INSTANCE: small(shards=4)})
    assert "cannot disable TLS while the servers are running" in stack.run("preview", expect=-1).output
