"""Pulling an image with a real containerd from a minimal HTTP registry."""

import hashlib
import json
import subprocess
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from dev.local import packages
from dev.local.cluster import store
from dev.local.images import Image, archive, layer, registry
from dev.local.images.recipes import Config
from dev.local.progress import Progress


@dataclass(frozen=True)
class Registry:
    """A registry on localhost that serves one image, valkey/valkey:9.1.2."""

    host: str
    ref: str


def _blobs(folder: Path) -> dict[str, tuple[str, bytes]]:
    """Return the registry's content as (media type, bytes), keyed by the last segment of the URL path.

    As with public images, the index lists several platforms, including one that is compatible with this host. Only the
    native platform is served, so a request for any other fails.
    """
    root = folder / "root"
    root.mkdir()
    (root / "hello").write_text("hello")
    digest = layer.write(root, folder / "layer.tar")
    content = (folder / "layer.tar").read_bytes()
    config = json.dumps(archive.image_config(Config(command=("/hello",)), digest)).encode()

    def descriptor(media_type: str, data: bytes) -> dict[str, Any]:
        return {"mediaType": media_type, "digest": f"sha256:{hashlib.sha256(data).hexdigest()}", "size": len(data)}

    manifest_type = "application/vnd.oci.image.manifest.v1+json"
    layers = [descriptor("application/vnd.oci.image.layer.v1.tar", content)]
    manifest = {
        "schemaVersion": 2,
        "mediaType": manifest_type,
        "config": descriptor("application/vnd.oci.image.config.v1+json", config),
        "layers": layers,
    }
    top = json.dumps(manifest).encode()
    served = {descriptor("", data)["digest"]: ("application/octet-stream", data) for data in (content, config)}
    served[descriptor("", top)["digest"]] = (manifest_type, top)
    index_type = "application/vnd.oci.image.index.v1+json"
    native = archive.image_config(Config(), digest)["architecture"]
    compatible = {"architecture": "arm", "variant": "v7"} if native == "arm64" else {"architecture": "386"}
    platforms = [
        {**descriptor(manifest_type, top), "platform": {"os": "linux", "architecture": native}},
        {**descriptor(manifest_type, b"older"), "platform": {"os": "linux", **compatible}},
        {**descriptor(manifest_type, b"elsewhere"), "platform": {"os": "linux", "architecture": "s390x"}},
    ]
    index = json.dumps({"schemaVersion": 2, "mediaType": index_type, "manifests": platforms}).encode()
    served[descriptor("", index)["digest"]] = served["9.1.2"] = (index_type, index)
    return served


@pytest.fixture
def served(tmp_path: Path) -> Iterator[Registry]:
    blobs = _blobs(tmp_path)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self, *, body: bool = True) -> None:
            found = blobs.get(self.path.rsplit("/", 1)[-1])
            if found is None:
                self.send_error(404)
                return
            media_type, content = found
            self.send_response(200)
            self.send_header("Content-Type", media_type)
            self.send_header("Content-Length", str(len(content)))
            self.send_header("Docker-Content-Digest", f"sha256:{hashlib.sha256(content).hexdigest()}")
            self.end_headers()
            if body:
                self.wfile.write(content)

        def do_HEAD(self) -> None:
            self.do_GET(body=False)

        def log_message(self, format: str, *args: object) -> None:  # noqa: A002
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    host = f"localhost:{server.server_address[1]}"
    yield Registry(host, f"{host}/valkey/valkey:9.1.2")
    server.shutdown()
    server.server_close()


def test_pulled_image_can_be_imported_with_all_its_tags(served: Registry, tmp_path: Path) -> None:
    packages.ensure(Progress())
    target = tmp_path / "image.tar"
    names = (served.ref, f"{served.host}/valkey/valkey:9.1")
    registry.pull(served.ref, names, target, options=("--plain-http",))
    assert sorted(archive.refs(target)) == sorted(names)
    (tmp_path / "node").mkdir()
    with registry._containerd(tmp_path / "node") as node:
        store._import(Image("valkey-9.1", names, target), node)
        ctr = ["ctr", "--address", str(node), "--namespace", "k8s.io", "images"]
        listed = subprocess.run([*ctr, "list", "-q"], check=True, capture_output=True, text=True).stdout
    assert sorted(listed.split()) == sorted(names)


def test_missing_image_raises_pull_error_with_its_tag(served: Registry, tmp_path: Path) -> None:
    packages.ensure(Progress())
    missing = f"{served.host}/valkey/valkey:9.9.9"
    with pytest.raises(registry.PullError, match=r"9\.9\.9"):
        registry.pull(missing, (missing,), tmp_path / "image.tar", options=("--plain-http",))
    assert not (tmp_path / "image.tar").exists()
