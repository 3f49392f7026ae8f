"""The PodCode resource: the immutable ConfigMaps with the code of one kind of Pod (ADR 11)."""

from contextlib import suppress

from pulumi import dynamic

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.labels import INSTANCE_LABEL
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import CONNECTION_KEYS, WRITE_RETRY_S, changed, is_unknown, owners
from valkeyctl.operations.inputs.session import client_of
from valkeyctl.operations.steps.pods.code import CodeStore
from valkeyctl.providers.base import Props, Provider
from valkeyctl.providers.bundle.archive import BUNDLE_FILE, code_files, digest_of
from valkeyctl.providers.bundle.bytecode import Bytecode, agent_bytecode
from valkeyctl.providers.bundle.packing import pack, unpack
from valkeyctl.providers.run import Request

#: Missing bytecode is no drift, so an update of the same code does not try again.
_SLOW_START = "Pods will take longer to start until the agent's code changes"


class PodCodeProvider(Provider):
    """The provider of PodCode. Pulumi pickles it by reference, so its import path must not change.

    The outputs are the inputs and `drifted`: whether the last refresh found the ConfigMap missing or changed.
    """

    id_keys = ("namespace", "family")

    def on_check(self, olds: Props, news: Props, request: Request) -> Props:
        """Add `bytecode` to the inputs of the agent's code: the digest for the Pod templates, or "" if there is none.

        Each machine compiles other bytes, and a new digest would replace the Pods. A version of the code therefore
        keeps the digest with which it was first deployed, and only a new version is compiled.
        """
        if news.get("bundle") != BUNDLE_FILE:
            return news
        if not changed(olds, news, ("digest",)) and "bytecode" in olds:
            return {**news, "bytecode": olds["bytecode"]}
        digest = _bytecode_in_use(olds, news)
        return {**news, "bytecode": _new_bytecode(request.engine) if digest is None else digest}

    def on_diff(self, olds: Props, news: Props, request: Request) -> dynamic.DiffResult:
        """Report a change if an input changed or the ConfigMap has drifted. Only warns if the API request fails."""
        replaces = changed(olds, news, ("namespace", "family"))
        if replaces or changed(olds, news, ("digest", "bytecode", "owner", "labels", *CONNECTION_KEYS)):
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
        if news.get("bytecode"):
            _write_bytecode(store, news, request.engine)
        store.delete_unused(request.engine, keep=news["config_map"])
        return {**news, "drifted": False}

    def on_delete(self, props: Props, request: Request) -> None:
        """Delete all versions. Idempotent."""
        _store({}, props).delete_all()


def _store(olds: Props, news: Props, *, retry_s: float = 0.0) -> CodeStore:
    api = client_of(news, retry_s=retry_s)
    return CodeStore(api, news["namespace"], news["family"], owners(olds, news))


def _bytecode_in_use(olds: Props, news: Props) -> str | None:
    """Return the digest in the Pods that already run this version, e.g. after the revert of an unfinished rollout."""
    if is_unknown([news.get(key) for key in ("namespace", "config_map", "labels", *CONNECTION_KEYS)]):
        return None
    # In a preview, the cluster or the deployer's permissions may not exist yet.
    with suppress(KubeError):
        return _store(olds, news).bytecode_in_use(news["config_map"], news["labels"][INSTANCE_LABEL])
    return None


def _new_bytecode(engine: Engine) -> str:
    """Return the digest of this machine's bytecode. If there is none, warn and return ""."""
    try:
        return agent_bytecode().digest
    except ValkeyctlError as error:
        engine.warn(f"{_SLOW_START}: {error.render()}")
        return ""


def _write_bytecode(store: CodeStore, news: Props, engine: Engine) -> None:
    """Store the bytecode that the Pods accept, and never any other. Only warns, because Pods also start without it."""
    name = news["config_map"]
    try:
        if Bytecode(store.read_bytecode(name)).digest == news["bytecode"]:
            return
        bytecode = agent_bytecode()
        if bytecode.digest == news["bytecode"]:
            store.write_bytecode(name, bytecode.parts, news["labels"])
        else:
            engine.warn(
                f"{_SLOW_START}: the bytecode for ConfigMap {name} was deleted or changed, "
                "and this machine's Python compiles other bytes"
            )
    except ValkeyctlError as error:
        engine.warn(f"{_SLOW_START}: {error.render()}")


def _has_drifted(outputs: Props, engine: Engine) -> bool:
    """Return whether the ConfigMap lacks the recorded content, or the last known result if it cannot be read."""
    try:
        return digest_of(unpack(_store({}, outputs).read(outputs["config_map"]))) != outputs["digest"]
    except ValkeyctlError as error:
        engine.warn(str(error))
        return bool(outputs.get("drifted"))
