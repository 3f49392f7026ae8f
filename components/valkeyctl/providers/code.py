"""The PodCode resource: the immutable ConfigMaps with the code of one kind of Pod (ADR 11)."""

from pulumi import dynamic

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import CONNECTION_KEYS, WRITE_RETRY_S, changed, owners
from valkeyctl.operations.inputs.session import client_of
from valkeyctl.operations.steps.pods.code import CodeStore
from valkeyctl.providers.base import Props, Provider
from valkeyctl.providers.bundle.archive import code_files, digest_of
from valkeyctl.providers.bundle.packing import pack, unpack
from valkeyctl.providers.run import Request


class PodCodeProvider(Provider):
    """The provider of PodCode. Pulumi pickles it by reference, so its import path must not change.

    The outputs are the inputs and `drifted`: whether the last refresh found the ConfigMap missing or changed.
    """

    id_keys = ("namespace", "family")

    def on_diff(self, olds: Props, news: Props, request: Request) -> dynamic.DiffResult:
        """Report a change if an input changed or the ConfigMap has drifted. Only warns if the API request fails."""
        replaces = changed(olds, news, ("namespace", "family"))
        if replaces or changed(olds, news, ("digest", "owner", "labels", *CONNECTION_KEYS)):
            return dynamic.DiffResult(changes=True, replaces=replaces)
        if drifted := _has_drifted(olds | news, request.engine):
            request.engine.log_planned(f"restore ConfigMap {news['config_map']}, which was deleted or changed")
        return dynamic.DiffResult(changes=drifted, replaces=[])

    def on_read(self, id_: str, props: Props, request: Request) -> dynamic.ReadResult:
        """Record whether the ConfigMap has drifted.

        The resource stays in the state even if the ConfigMap is gone, because it also owns those of earlier versions.
        """
        return dynamic.ReadResult(id_, {**props, "drifted": _has_drifted(props, request.engine)})

    def on_update(self, olds: Props, news: Props, request: Request) -> Props:
        """Write this version, and delete unused ones. Idempotent. Raises ValkeyctlError if the digest is wrong."""
        files = code_files(news.get("texts") or {}, news.get("bundle"))
        if digest_of(files) != news["digest"]:
            raise ValkeyctlError(
                f"cannot write ConfigMap {news['config_map']}",
                cause="its sources changed while Pulumi was running",
                remedy="Run `pulumi up` again.",
            )
        store = _store(olds, news, retry_s=WRITE_RETRY_S)
        # Another machine may have compressed the same files to other bytes, which is no reason to recreate them.
        stored = store.read(news["config_map"])
        store.write(news["config_map"], stored if unpack(stored) == files else pack(files), news["labels"])
        store.delete_unused(request.engine, keep=news["config_map"])
        return {**news, "drifted": False}

    def on_delete(self, props: Props, request: Request) -> None:
        """Delete all versions. Idempotent."""
        _store({}, props).delete_all()


def _store(olds: Props, news: Props, *, retry_s: float = 0.0) -> CodeStore:
    api = client_of(news, retry_s=retry_s)
    return CodeStore(api, news["namespace"], news["family"], owners(olds, news))


def _has_drifted(outputs: Props, engine: Engine) -> bool:
    """Return whether the ConfigMap lacks the recorded content, or the last known result if it cannot be read."""
    try:
        return digest_of(unpack(_store({}, outputs).read(outputs["config_map"]))) != outputs["digest"]
    except ValkeyctlError as error:
        engine.warn(str(error))
        return bool(outputs.get("drifted"))
