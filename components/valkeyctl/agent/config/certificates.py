"""The reload of renewed TLS certificates into the running server."""

import os
from collections.abc import Mapping
from hashlib import sha256
from pathlib import Path

from valkeyctl.agent.config.live import ConfigSetError, config_get
from valkeyctl.agent.files import read_consistent
from valkeyctl.agent.server.tls import read_certificate_files
from valkeyctl.dataplane.connection.tls import verify_certificates
from valkeyctl.dataplane.connection.wire import RawErrorReply, ServerConnection

_TLS_FILES = (
    "tls-cert-file",
    "tls-key-file",
    "tls-client-cert-file",
    "tls-client-key-file",
    "tls-ca-cert-file",
    "tls-dh-params-file",
)

type _Snapshot = Mapping[str, tuple[str, str]]
"""A consistent snapshot of each TLS directive's path and file digest. Files that the agent cannot read are omitted."""


class CertificateReloader:
    """The certificate reloader of one server. `reload_if_changed` is cheap enough to call every few seconds."""

    def __init__(self, host: str) -> None:
        """Create the reloader. A certificate must cover the server's DNS name, `host`."""
        self._host = host
        self._unusable: _Snapshot | None = None
        self._loaded: _Snapshot | None = None
        self._refused: _Snapshot | None = None
        self._previous: _Snapshot | None = None

    def reload_if_changed(self, link: ServerConnection) -> bool:
        """Reload the server's TLS files if they have changed, and return whether they were renewed. Idempotent.

        The files must be identical in two consecutive calls, because a writer may have replaced the certificate but not
        yet its key. The files that the server started with are unknown, so they are reloaded once initially, which does
        not count as a renewal. Rejected files are retried only after they change again.

        Raises ConfigSetError once for files that are unusable or that the server rejects, and as
        `ServerConnection.execute`.
        """
        files = {name: path for name, path in config_get(link, _TLS_FILES).items() if path}
        current = self._snapshot(files)
        stable = current == self._previous
        self._previous = current
        if not current or not stable or current in (self._loaded, self._refused):
            return False
        # The server loads any matching pair, even if no peer would accept it. Unusable files are verified again in each
        # call, because a certificate may become valid.
        if problem := self._problem({name: files[name] for name in current}):
            if current == self._unusable:
                return False
            self._unusable = current
            raise ConfigSetError(problem)
        # Setting the same paths again makes the server reload the files, all or none.
        reply = link.execute(("CONFIG", "SET", *(word for name in current for word in (name, files[name]))))[0]
        self._previous = self._snapshot(files)
        if self._previous != current:  # The files changed during the reload.
            return False
        if isinstance(reply, RawErrorReply):
            self._refused = current
            raise ConfigSetError(reply.text)
        renewed = (self._loaded or self._refused or self._unusable) is not None
        self._loaded = current
        return renewed

    def _problem(self, files: Mapping[str, str]) -> str:
        """Return why members could not connect to each other with these readable files, or "". Raises OSError."""
        paths = [files.get(name) for name in ("tls-ca-cert-file", "tls-cert-file", "tls-key-file")]
        if not all(paths):
            return ""
        certificates = read_certificate_files(Path(path) for path in paths if path)
        return verify_certificates(certificates, [self._host]).member_problem

    def _snapshot(self, files: Mapping[str, str]) -> _Snapshot | None:
        """Return a snapshot of the files, or None during a swap: a file is changing, or a loaded one is missing."""
        readable = {name: path for name, path in files.items() if os.access(path, os.R_OK)}
        before = self._loaded or {}
        if any(name not in readable and before[name][0] == files[name] for name in files.keys() & before.keys()):
            return None
        try:
            contents = read_consistent({Path(path) for path in readable.values()})
        except OSError:
            return None
        return {name: (path, sha256(contents[Path(path)]).hexdigest()) for name, path in readable.items()}
